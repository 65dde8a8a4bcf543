# shellcheck shell=bash
# A theft that is reported again after the upgrade outlasts the revert of an earlier maintenance, also with the released cvlanctl.
# Entry: 0.5.0 Second revocations
# From: 0.2.0 0.3.0 0.4.0
last_change() { cvlanctl history -o json | jq -r '.items[-1].firstSeq'; }

create_network
add_device laptop
add_device spare
cvlanctl node disable laptop spare --yes --reason maintenance
maintenance=$(last_change)
cvlanctl node disable laptop --reason stolen

upgrade
released cvlanctl node disable laptop --reason stolen
theft=$(last_change)
# Below level 10, the leader first has to read the earlier revocations.
[ "$FROM" = 0.4.0 ] || eventually prints ledgerCompleted cvlanctl events -o json
released cvlanctl revert "$maintenance" --yes
holds '.status == "active"' node get spare
holds '.status == "disabled"' node get laptop
released cvlanctl events
released cvlanctl revert "$theft" --yes
holds '.status == "active"' node get laptop
