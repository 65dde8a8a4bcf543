apiVersion: v2
name: cvlan
description: Highly available controllers for CVLAN, a self-hosted WireGuard mesh VPN
type: application
# # The chart uses preStop.sleep.
kubeVersion: ">=1.30.0-0"
version: 0.1.0
# The default image tag.
appVersion: latest
