# shellcheck shell=bash
# A commit may add access that a command has removed, if the file agrees with that command. A file that lacks the edit fails.
# Entry: 0.6.0 A file that contains a manual edit
# From: 0.4.0 0.5.0
pipeline() { # ADMIN-PORTS STAFF-PORTS
  cat >settings.yaml <<END
nodes: {office/laptop: {tags: [staff]}}
policy:
  rules:
  - {name: admins, allow: [$1], from: "tag:admin", to: "tag:db"}
  - {name: staff, allow: [$2], from: "tag:staff", to: "tag:db"}
END
  released cvlanctl apply settings.yaml --keep-restrictions --yes
}
is_open() { prints allow cvlanctl policy explain laptop db "$1" -o name; } # PORT
lend_tag() {
  cvlanctl node tag laptop admin
  cvlanctl node tag laptop admin-
}

create_network
add_device laptop --tag staff
add_device db --tag db
pipeline tcp tcp/443
lend_tag
if [ "$FROM" = 0.5.0 ]; then
  refuses change_conflict pipeline tcp tcp/443,tcp/5432
else
  pipeline tcp tcp/443,tcp/5432
  lend_tag
fi

upgrade
pipeline tcp tcp/443,tcp/5432,tcp/6379
is_open tcp/6379

raise_level
cvlanctl policy allow tag:staff tag:db tcp/8080 --name try
cvlanctl policy delete try --yes
pipeline tcp tcp/443,tcp/8080
is_open tcp/8080

cvlanctl policy allow tag:admin tag:db tcp/1 --name admins
sed -i 's/name: admins/name: operators/' settings.yaml
refuses 'apply the unedited file' released cvlanctl apply settings.yaml --keep-restrictions --yes
