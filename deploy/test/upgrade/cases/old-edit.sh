# shellcheck shell=bash
# An edit stays protected after more commands than a plan reads from the log. An outdated file of the release still passes.
# Entry: 0.5.0 `apply --keep-restrictions`
# From: 0.4.0
apply_rules() { # NAME:PORTS:TAG…
  local rule name ports tag
  echo 'policy: {rules: [' >policy.yaml
  for rule; do
    IFS=: read -r name ports tag <<<"$rule"
    echo "  {name: $name, allow: [$ports], from: 'tag:staff', to: 'tag:$tag'}," >>policy.yaml
  done
  echo '  ]}' >>policy.yaml
  released cvlanctl apply policy.yaml --keep-restrictions --yes
}

create_network
add_device laptop --tag staff
apply_rules db:tcp/22,tcp/5432:db web:tcp/22,tcp/80:web lab:tcp/1:lab
cvlanctl policy allow tag:staff tag:db tcp/5432 --name db

upgrade
raise_level
cvlanctl policy allow tag:staff tag:web tcp/80 --name web
for port in $(seq 2 110); do cvlanctl policy allow tag:staff tag:lab "tcp/$port" --name lab >/dev/null; done
start_controller 1

prints restriction_kept apply_rules db:tcp/22,tcp/5432:db web:tcp/22,tcp/80:web lab:tcp/1:lab tls:tcp/443:db
copied=(db:tcp/5432:db web:tcp/80:web lab:tcp/110:lab)
refuses ') removed that access' apply_rules "${copied[@]}" ssh:tcp/22:web
refuses 'too old to check' apply_rules "${copied[@]}" ssh:tcp/22:db
apply_rules "${copied[@]}" tls:tcp/443:web
apply_rules "${copied[@]}" ssh:tcp/22:db
