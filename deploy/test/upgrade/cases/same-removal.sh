# shellcheck shell=bash
# A file may remove a port that a command has removed too, although that command also opened another port.
# From: 0.4.0
pipeline() { # PORTS
  echo "policy: {rules: [{name: web, allow: [$1], from: 'tag:staff', to: 'tag:web'}]}" >policy.yaml
  released cvlanctl apply policy.yaml --keep-restrictions --yes
}

create_network
pipeline tcp/22,tcp/80,tcp/443
cvlanctl policy allow tag:staff tag:web tcp/80,tcp/8080 --name web
prints restriction_kept pipeline tcp/22,tcp/80

upgrade
prints restriction_kept pipeline tcp/22,tcp/80
raise_level
prints restriction_kept pipeline tcp/22,tcp/80
