# shellcheck shell=bash
# From: 0.2.0
# Entry: 0.3.0 Terraform
cannot_run "it needs the released Terraform provider, which the archives lack"
