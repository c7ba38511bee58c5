#!/bin/sh
# Runs a program with a private loopback interface and private mounts, if unprivileged users may create namespaces:
#
#   go test -exec "sh $PWD/scripts/alone.sh" ./cmd/oarlock …
if why=$(unshare -Urnm sh -c 'ip link set lo up && tc qdisc add dev lo clsact' 2>&1); then
	OARLOCK_SOAK_ALONE=1 exec unshare -Urnm sh -c 'ip link set lo up && exec "$@"' alone "$@"
fi
echo "skipped: lost packets, which need a private loopback interface and tc: $why"
exec "$@"
