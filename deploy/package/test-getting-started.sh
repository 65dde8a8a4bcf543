#!/usr/bin/env bash
# Runs the commands of docs/getting-started.md as printed, and compares their output: test-getting-started.sh PACKAGES
# test-story.sh continues from there.
set -euo pipefail
packages=$(realpath "$1")
cd "$(dirname "$0")/../.."
. deploy/package/story/company.sh
. deploy/package/story/getting-started.sh

start_company "Getting started" debian
chapter_getting_started
echo "Getting started: $steps_run commands ran as printed in $SECONDS s"
