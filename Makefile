# `make` lists the targets. Everything is built with one profile (dev), so that nothing is compiled twice.
SHELL := /bin/bash
CARGO ?= cargo
NPM ?= npm
SEED ?= 1
TIME ?= 1200
TIMES ?= 10
BENCH_PROFILE ?= measure
TORTURE = $${CARGO_TARGET_DIR:-target}/debug/cvlan-lab torture --seed $(SEED)
CUT = $${CARGO_TARGET_DIR:-target}/debug/cvlan-lab cut --seed $(SEED)
# Succeeds if the committed ui/dist was built from the current sources.
UI_IS_CURRENT = [ "$$(ui/scripts/sources.sh)" = "$$(cat ui/dist.sources 2>/dev/null)" ]
# With --workspace every build has the same features: see nodes/features/Cargo.toml.
BUILD_DEMO = $(CARGO) build --workspace --bin cvlan-api --bin cvlanctl --bin cvland --bin cvlan-ctrl --bin cvlancli
# Only the two excluded crates, and dev-dependencies, enable the feature `test-support`.
PRODUCT := --workspace --exclude cvlan-simulation --exclude cvlan-lab
BINS := -p cvlan-controller -p cvlan-client -p cvlan-vrouter -p cvlan-cli

.DEFAULT_GOAL := help
.PHONY: help build release dist dist-images demo demo-ready cluster test changed soak t stress cc torture same lint lint-product check check-tidy check-rest fix bench sim gen docs picture released ui audit clean

# Each target works in a fresh clone: its prerequisites list everything that it needs.

help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 12

build: ui cc ## build every program into target/debug
	@$(BUILD_DEMO) --bin cvlan-machine --bin vrouterd --bin vrouterctl

release: ui ## build dist/cvlan-VERSION-linux-ARCH.tar.gz for this host's architecture; it unpacks into /usr/local
	@deploy/tools.sh cc help2man
	@$(CARGO) build --release $(BINS) --bin cvlan-api --bin cvlanctl --bin cvlan-machine --bin vrouterd --bin vrouterctl
	@deploy/release.sh $${CARGO_TARGET_DIR:-target}/release dist

dist: ui ## build .deb and .rpm packages, archives, SBOMs and checksums in dist/; FAST=1 optimises less, for a trial; VERSION=0.8.1 names a release and runs `make soak` first, RELEASE_KEY=FILE signs it, REPO_KEY=FILE REPO_URL=URL add apt and rpm repositories
	@$(if $(VERSION),env -u VERSION -u MAKEFLAGS -u ONLY deploy/test/soak.sh)
	@deploy/tools.sh cc dpkg-deb rpmbuild help2man jq openssl $(if $(REPO_KEY)$(REPO_URL),gpg gpg-agent apt-ftparchive createrepo_c)
	@$(CARGO) cyclonedx --version >/dev/null 2>&1 || $(CARGO) install -q --locked cargo-cyclonedx
	@VERSION=$(VERSION) ARCH=$(ARCH) RELEASE_KEY=$(RELEASE_KEY) NEXT_KEY=$(NEXT_KEY) REPO_KEY=$(REPO_KEY) deploy/dist.sh dist

# Make exports the variables of its command line.
dist-images: ## build dist/ and the container images with only Docker or Podman; the same as deploy/container/dist.sh
	@deploy/container/dist.sh

demo: demo-ready ui ## a controller and three machines that ping through the tunnel; ONCE=1 exits at the end, CLUSTER=1 has three controllers
	@$(BUILD_DEMO)
	@CLUSTER=$(CLUSTER) deploy/demo.sh

cluster: build ## three controllers on loopback, for experiments; ONCE=1 exits at the end
	@deploy/cluster.sh

# Checks the demo's requirements before the build, so that it fails early.
demo-ready: cc
	@deploy/demo.sh ready

test: ui cc ## the quick tests, and the main path of each feature; ONLY=rust,browser selects stages
	@deploy/test/test.sh

changed: $(if $(DRY_RUN),,ui cc) ## test what the difference from a commit can affect; BASE=HEAD~1 names it, DRY_RUN=1 only prints the selection
	@deploy/test/changed.sh "$(BASE)"

soak: ui cc ## the long campaigns: simulation, updates under systemd, API contract, resolvers, Kubernetes, OpenTofu, torture; ONLY=fleet selects
	@deploy/test/soak.sh

t: cc ## the Rust tests of one crate: make t P=core T=part_of_a_name
	@deploy/test/crate.sh "$(P)" $(T)

stress: ui cc ## repeat tests under CPU load and pauses: those of changed crates, or P=controller T=name, P=ui, P=all; TIMES=10
	@deploy/test/stress-crates.sh "$(TIMES)" "$(P)" $(T)

cc:
	@command -v $(CARGO) >/dev/null || { echo 'cargo is not on PATH. Install Rust with rustup. Under sudo, run: sudo env PATH="$$PATH" HOME="$$HOME" make $(MAKECMDGOALS)' >&2; exit 1; }
	@deploy/tools.sh cc

torture: ui ## 100 power cuts of each log store; three real controllers under faults for 20 minutes, then a consistency check; TIME=seconds, SEED=42, FAILOVER=20
	@deploy/tools.sh cc ip nft mkfs.ext4
	@$(CARGO) build --workspace --bins
	@$(if $(FAILOVER),,$(CUT))
	@$(TORTURE) --seconds $(TIME) $(if $(FAILOVER),--failover $(FAILOVER))
	@$(if $(FAILOVER)$(filter-out 1200,$(TIME)),,$(MAKE) --no-print-directory same)

same: ## check that three simulation seeds give the same digests in a debug and in a release build
	@$(CARGO) build --workspace --bin cvlan-sim
	@$(CARGO) build --release -p cvlan-simulation --bin cvlan-sim
	@$${CARGO_TARGET_DIR:-target}/debug/cvlan-sim same --other $${CARGO_TARGET_DIR:-target}/release/cvlan-sim

lint: lint-product ## the first part of `make check`: rustfmt, clippy, and whether ui/dist is current
	@$(CARGO) clippy --workspace --all-targets --test soak -- -D warnings

# The lints that compiling the tests with Clippy, as .ci/run does, cannot replace.
lint-product: cc
	@$(CARGO) fmt --all --check
	@$(UI_IS_CURRENT) || { echo 'ui/dist is older than its sources: run `make ui`, and commit it'; exit 1; }
	@$(CARGO) clippy $(PRODUCT) -- -D warnings

check: lint check-tidy check-rest ## read-only: formatting, lints, licences, generated files, protocol compatibility

# `make test` includes these tests, so .ci/run omits this target.
check-tidy: cc
	@$(CARGO) test -q -p cvlan-tidy

check-rest: cc ui/node_modules/.stamp
	@deploy/test/features.sh
	@deploy/tools.sh shellcheck
	@deploy/test/shellcheck.sh
	@CARGO=$(CARGO) deploy/test/sql.sh
	@deploy/test/install.sh cargo-deny && . deploy/test/lib.sh && $(CARGO) deny --log-level error check bans licenses sources
	@cd ui && $(NPM) run --silent lint && $(NPM) run --silent gen:check
	@ui/node_modules/.bin/buf lint
	@ui/node_modules/.bin/buf breaking --against proto/released.binpb

audit: ## check the dependencies for known vulnerabilities; ADVISORY_DB=DIR names a clone of rustsec/advisory-db, which is otherwise fetched
	@deploy/test/audit.sh

fix: ui/node_modules/.stamp ## format and apply the linters' fixes
	@$(CARGO) fmt --all
	@$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	@cd ui && $(NPM) run --silent fix

# The tests of the PostgreSQL view measure its figures, because they start a server. A browser measures those of the web UI.
bench: ui/node_modules/.stamp ## benchmarks, one CVLAN_BENCH line per figure; ONLY=name selects one, postgres_view those of PostgreSQL, page those of the web UI; BESIDE=0.7.0 compares with a release
	@$(if $(filter-out postgres_view,$(ONLY))$(BESIDE),,deploy/tools.sh cc postgres)
	@$(if $(filter-out postgres_view,$(ONLY))$(BESIDE),,set -o pipefail; CVLAN_FIGURES=1 $(CARGO) test -q --profile $(BENCH_PROFILE) -p cvlan-projections --lib \
		figures -- --nocapture --test-threads=1 | grep -E 'CVLAN_BENCH|SKIPPED')
	@$(if $(filter-out ssh_login,$(ONLY)),,[ "$$(id -u)" != 0 ] || { deploy/tools.sh ssh systemd-nspawn && deploy/test/install.sh debian; })
	@$(if $(filter postgres_view,$(ONLY)$(BESIDE)),,deploy/bench.sh $(BENCH_PROFILE) "$(ONLY)" $(BESIDE))

sim: ## one simulated history: make sim SEED=42
	@$(CARGO) run -q -p cvlan-simulation -- run --seed $(SEED)

gen: ui/node_modules/.stamp ## generate TypeScript from the .proto files, the table of kinds and docs/openapi.json
	@cd ui && $(NPM) run --silent gen

docs: build ## regenerate docs/openapi.json and the tables in docs/reference from the code
	@CVLAN_WRITE_DOCS=1 $(CARGO) test -q -p cvlan-controller --test reference

picture: build ui/node_modules/.stamp ## regenerate the pictures of the web UI in docs/images
	@deploy/tools.sh chromium fonts-inter
	@cd ui && $(NPM) run --silent screenshot

released: ui/node_modules/.stamp ## update the baseline of `buf breaking`; needs an entry in proto/FORMATS.md
	@ui/node_modules/.bin/buf build -o proto/released.binpb

ui: ## build the web UI into ui/dist if its sources have changed; it is committed, so that Cargo needs no npm
	@$(UI_IS_CURRENT) || { $(MAKE) --no-print-directory ui/node_modules/.stamp && cd ui && $(NPM) run --silent build && scripts/sources.sh > dist.sources; }

ui/node_modules/.stamp: ui/package.json ui/package-lock.json
	@cd ui && $(NPM) ci --no-audit --no-fund --loglevel=error
	@touch $@

clean: ## remove the build output
	@$(CARGO) clean
	@rm -rf ui/node_modules
