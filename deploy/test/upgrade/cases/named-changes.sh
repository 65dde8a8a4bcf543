# shellcheck shell=bash
# Commands that gave more access than they named fail or keep it closed, and each step of the changelog works.
# Entry: 0.8.0 A revert to an earlier time
# Entry: 0.8.0 A timer
# Entry: 0.8.0 A rule's name
# Entry: 0.8.0 Withdrawing a link
# Entry: 0.8.0 A CSV file that may be cut off
# From: 0.7.0
revision() { cvlanctl policy show -o json | jq -r .revision; }
has_rules() { holds "[.rules[].name] | sort == $1" policy show; } # JSON-LIST

create_network
add_user ann basic
add_provider
add_device laptop
cvlanctl policy allow any tag:web tcp/80 --name web
before=$(revision)
cvlanctl policy deny tag:guest any all --name quarantine
incident=$(revision)
cvlanctl node disable laptop

upgrade
raise_level
refuses '(drift)' cvlanctl revert --to "$before" --yes
cvlanctl revert --to "$before" --yes --overwrite "$incident"
has_rules '["web", "within-cvlan"]'
cvlanctl revert node laptop --to "$before" --yes || true
holds '.status == "disabled"' node get laptop
cvlanctl revert node laptop --to "$before" --yes --undo-revocations
holds '.status == "active"' node get laptop

cvlanctl policy allow any tag:wiki tcp/443 --name trial --confirm-within 5m
released cvlanctl policy deny tag:guest any all --name incident
cvlanctl policy rollback
has_rules '["incident", "web", "within-cvlan"]'

cvlanctl policy allow any tag:web tcp/80 --name web
refuses rule_exists cvlanctl policy allow any tag:web tcp/443 --name web
cvlanctl policy allow any tag:web tcp/443 --name web --replace
cvlanctl policy update web --ports tcp/8443
holds '.rules[] | select(.name == "web") | .allow == ["tcp/8443"] and .to == ["tag:web"]' policy show

cvlanctl -t acme user invite ann --reset
cvlanctl -t acme user invite ann --withdraw
refuses invitation_missing cvlanctl -t acme user invite ann --withdraw

printf 'email,suspended\nzed@example.com,' >users.csv
refuses 'may be cut off' cvlanctl -t acme user sync users.csv --provider corp --yes
echo >>users.csv
cvlanctl -t acme user sync users.csv --provider corp --yes
