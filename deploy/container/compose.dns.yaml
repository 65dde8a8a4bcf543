# Opens port 53 for the certificates of nodes (docs/https.md). To use it, add these lines to .env:
#   COMPOSE_FILE=compose.yaml:compose.dns.yaml
#   CVLAN_DNS_ADDRESS=203.0.113.5
services:
  # HAProxy does not forward UDP, so only m1 answers.
  m1:
    environment:
      # The container has no capability to bind port 53.
      CVLAN_DNS_LISTEN: "[::]:8053"
    ports:
      # Without an address, the port would conflict with systemd-resolved.
      - "${CVLAN_DNS_ADDRESS:?set CVLAN_DNS_ADDRESS to an address of this host}:53:8053/udp"
      - "${CVLAN_DNS_ADDRESS}:53:8053/tcp"
