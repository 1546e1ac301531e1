#!/usr/bin/env bash
# `make image`: builds the container image from the current sources. Usage: image.sh PYTHON IMAGE
# ENGINE selects docker, podman or buildah, and BASE replaces the base image. SAVE names a file for a copy of the image.
set -euo pipefail
cd "$(dirname "$0")/.."
engine=${ENGINE:-$(command -v docker || command -v podman || command -v buildah)} ||
    { echo "Install Docker, Podman or Buildah to build the image." >&2; exit 1; }
# The build context is a new folder, so archives of earlier builds cannot end up in the image.
context=$(mktemp -d)
trap 'rm -r "$context"' EXIT
archive=$("$1" -W ignore -m scripts.package --jre ${POSTGRES:+--postgres} --to "$context")
version=$("$1" -c 'import sysconfig; print(sysconfig.get_python_version())')
"$engine" build --file deploy/kubernetes/Dockerfile --tag "$2" --build-arg "ARCHIVE=${archive##*/}" \
    --build-arg "BASE=${BASE:-docker.io/library/python:$version-slim}" "$context"
[ -n "${SAVE:-}" ] || exit 0
mkdir -p "$(dirname "$SAVE")"
rm -f "$SAVE"
case $engine in
*buildah) "$engine" push "$2" "docker-archive:$SAVE:$2" ;;
*) "$engine" save --output "$SAVE" "$2" ;;
esac
