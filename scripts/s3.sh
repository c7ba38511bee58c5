#!/bin/sh
# Tests the S3 store and a restore against a real server on the loopback interface. If SeaweedFS is not on the PATH, the script
# installs it into build/seaweedfs, which needs micromamba. With the argument "install", it does only that.
set -eu
. scripts/toolchain.sh
prefix=$PWD/build/seaweedfs
if ! command -v weed >/dev/null 2>&1 && [ ! -x "$prefix/bin/weed" ]; then
	if ! command -v micromamba >/dev/null 2>&1; then
		echo "missing: weed, the server of SeaweedFS. Put it on the PATH, or install micromamba" >&2
		exit 1
	fi
	micromamba create -q -y -p "$prefix" -c conda-forge seaweedfs
fi
[ "${1:-}" != install ] || exit 0
PATH=$PATH:$prefix/bin
"${GO:-go}" test -count=1 ./cmd/oarlock/internal/s3store
for storage in memory disk; do
	"${GO:-go}" test -count=1 -v -timeout 65m ./cmd/oarlock -run TestSixLostServers -drill "$storage"
done
