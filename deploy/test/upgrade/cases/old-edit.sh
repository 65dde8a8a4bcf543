# shellcheck shell=bash
# An edit of the release is followed by more commands than a plan reads from the log. It stops no harmless file.
# It is too old to check until the level rises, and is then checked exactly, also after a restart.
# Entry: 0.5.0 `apply --keep-restrictions`
# From: 0.4.0
write_rules() { # NAME:PORTS:TAG…
  local rule name ports tag
  echo 'policy: {rules: [' >policy.yaml
  for rule; do
    IFS=: read -r name ports tag <<<"$rule"
    echo "  {name: $name, allow: [$ports], from: 'tag:staff', to: 'tag:$tag'}," >>policy.yaml
  done
  echo '  ]}' >>policy.yaml
}
apply_rules() { write_rules "$@" && released cvlanctl apply policy.yaml --keep-restrictions --yes; } # NAME:PORTS:TAG…

create_network
add_device laptop --tag staff
apply_rules db:tcp/22,tcp/5432:db web:tcp/22,tcp/80:web lab:tcp/1:lab
cvlanctl policy allow tag:staff tag:db tcp/5432 --name db
for port in $(seq 2 110); do cvlanctl policy allow tag:staff tag:lab "tcp/$port" --name lab >/dev/null; done

upgrade
outdated=('db:tcp/22,tcp/5432:db' 'web:tcp/22,tcp/80:web' lab:tcp/1:lab tls:tcp/443:db)
write_rules "${outdated[@]}"
refuses 'too old to check. Nothing was applied' cvlanctl apply policy.yaml --keep-restrictions --refuse-unchecked --yes
prints restriction_unchecked apply_rules "${outdated[@]}"

raise_level
eventually prints ledgerCompleted cvlanctl events -o json
cvlanctl policy allow tag:staff tag:web tcp/80 --name web
start_controller 1

outdated=('db:tcp/22,tcp/5432:db' 'web:tcp/22,tcp/80:web' lab:tcp/110:lab)
refuses ') removed that access' apply_rules "${outdated[@]}" ssh:tcp/22:web
refuses ') removed that access' apply_rules "${outdated[@]}" ssh:tcp/22:db
write_rules "${outdated[@]}" tls:tcp/8443:db
cvlanctl apply policy.yaml --keep-restrictions --refuse-unchecked --yes
apply_rules db:tcp/5432:db web:tcp/80:web lab:tcp/110:lab ssh:tcp/22:db
