# Three controllers behind HAProxy on one host, for evaluation or for a cluster without Kubernetes. See docs/containers.md.
# For high availability, run each controller on its own host.
name: cvlan

x-controller: &controller
  image: ${CVLAN_IMAGE:-cvlan-controller}
  # Also after a reboot.
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, cvlan-api, ready]
    interval: 10s
    timeout: 5s
    # Replaying a long log takes time.
    start_period: 10m

x-settings: &settings
  # The name or address at which administrators and machines reach this host.
  CVLAN_ADVERTISE_API: https://${CVLAN_HOST:?set CVLAN_HOST to the name of this host}:8443
  CVLAN_ADVERTISE_NODE: https://${CVLAN_HOST}:8444
  CVLAN_TRUSTED_PROXIES: 172.30.44.0/24

services:
  m1:
    <<: *controller
    environment:
      <<: *settings
      CVLAN_ADVERTISE_CLUSTER: m1:8445
      # m1 founds the cluster. If it loses its volume, it has to join the other controllers.
      CVLAN_FOUND_UNLESS: m2:8445,m3:8445
      CVLAN_JOIN: ${CVLAN_M2_TOKEN:+m2:8445,m3:8445}
      CVLAN_JOIN_TOKEN: ${CVLAN_M1_TOKEN:-}
    # STUN: machines behind NAT learn their public address here.
    ports: ["8444:8444/udp"]
    volumes: ["m1:/var/lib/cvlan-api"]

  # A new controller exits and restarts until it has a join token. It needs the token only once.
  m2:
    <<: *controller
    environment:
      <<: *settings
      CVLAN_ADVERTISE_CLUSTER: m2:8445
      CVLAN_JOIN: m1:8445,m3:8445
      CVLAN_JOIN_TOKEN: ${CVLAN_M2_TOKEN:-}
    volumes: ["m2:/var/lib/cvlan-api"]

  m3:
    <<: *controller
    environment:
      <<: *settings
      CVLAN_ADVERTISE_CLUSTER: m3:8445
      CVLAN_JOIN: m1:8445,m2:8445
      CVLAN_JOIN_TOKEN: ${CVLAN_M3_TOKEN:-}
    volumes: ["m3:/var/lib/cvlan-api"]

  proxy:
    image: docker.io/library/haproxy:3.2-alpine
    restart: unless-stopped
    # The image's default signal waits for all connections to close, but machines stay connected.
    stop_signal: SIGTERM
    ports: ["8443:8443", "8444:8444"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    depends_on: [m1]

networks:
  default:
    ipam: {config: [{subnet: 172.30.44.0/24}]}

volumes: {m1: {}, m2: {}, m3: {}}
