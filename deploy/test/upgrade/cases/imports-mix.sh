# shellcheck shell=bash
# Each cvlanctl repeats an import whose groups exist.
# From: 0.4.0
write_file() { # GROUP
  echo '{"groups": {"group:'"$1"'": ["ann@"]}, "acls": [{"action": "accept", "src": ["group:'"$1"'"], "dst": ["*:22"]}]}' >acl.hujson
}
import=(cvlanctl policy import acl.hujson --apply --yes)

create_network
add_user ann basic
write_file ops
"${import[@]}" --users
upgrade
"${import[@]}" --users
released "${import[@]}" --users

write_file dba
"${import[@]}"
released "${import[@]}"

# The released version recognises a group of users by a description that lists them. Its hint leads out.
write_file web
"${import[@]}" --users
refuses 'its description is not ann@' released "${import[@]}" --users
cvlanctl group update web --description ann@
released "${import[@]}" --users
"${import[@]}" --users
