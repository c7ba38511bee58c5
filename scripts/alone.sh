#!/bin/sh
# Runs a program with a private loopback interface and private mounts, if unprivileged users may create namespaces:
#
#   go test -exec "sh $PWD/scripts/alone.sh" ./cmd/oarlock …
if why=$(unshare -Urnm ip link set lo up 2>&1); then
	OARLOCK_SOAK_ALONE=1 exec unshare -Urnm sh -c 'ip link set lo up && exec "$@"' alone "$@"
fi
echo "no interface of its own, so that no packets can be lost: $why"
exec "$@"
