# shellcheck shell=bash
# An unchanged file adds SSH rules and approvers. The import warns of them, once.
# From: 0.3.0
# Entry: 0.4.0 Jobs that run `policy import --apply`
cat >acl.hujson <<'END'
{
  "acls": [{"action": "accept", "src": ["tag:ops"], "dst": ["tag:db:22"]}],
  "ssh": [{"action": "accept", "src": ["tag:ops"], "dst": ["tag:db"], "users": ["root"]}],
  "autoApprovers": {"routes": {"192.168.0.0/16": ["tag:router"]}},
}
END
import() { cvlanctl policy import acl.hujson --apply --yes; }

create_network
import
upgrade
holds '.ssh == null and .autoApprovers == null' policy show
prints 'tag:ops may log in to tag:db as root' import
grep 'added tag:router to autoApprovers' printed
grep ssh_admin_required printed
prints '1 SSH rule' import
fails grep 'the import added' printed
