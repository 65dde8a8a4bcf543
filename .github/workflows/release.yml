# Publishes the signed packages and the images for a tag such as v0.8.1. docs/reference/packages.md describes the setup.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  gate:
    permissions:
      contents: read
    uses: ./.github/workflows/gate.yml

  # dist.sh runs the code of dependencies in a container that has neither the key nor a token.
  packages:
    needs: gate
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build and sign the packages of both architectures
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          [ -n "$KEY" ] || { echo "The environment release lacks the secret RELEASE_KEY." >&2; exit 1; }
          key_file=$RUNNER_TEMP/release.pem
          trap 'rm -f "$key_file"' EXIT
          (umask 077 && printf '%s\n' "$KEY" >"$key_file")
          unset KEY
          deploy/container/dist.sh TOOL=docker VERSION="${GITHUB_REF_NAME#v}" RELEASE_KEY="$key_file"
      - name: Attach them to a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --title "CVLAN ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."

  # dist.sh builds images only for its host's architecture.
  images:
    needs: gate
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the images
        run: deploy/container/dist.sh TOOL=docker VERSION="${GITHUB_REF_NAME#v}"
      - name: Push them
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for role in controller machine gateway; do
            image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/cvlan-$role:${GITHUB_REF_NAME#v}-$ARCH
            docker tag "cvlan-$role:latest" "$image"
            docker push "$image"
          done

  publish:
    needs: [packages, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - name: Join the images of both architectures, and publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for role in controller machine gateway; do
            image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/cvlan-$role:${GITHUB_REF_NAME#v}
            docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
          done
          gh release edit "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft=false
