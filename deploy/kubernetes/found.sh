#!/bin/sh
# Bootstraps the cluster of oarlock.yaml: the first server begins with an empty state, and the others join it. This
# happens once. The ConfigMap oarlock-founded records it outside the volumes, so that a cluster whose volumes are
# missing is not replaced by an empty one. Arguments go to kubectl: sh found.sh --namespace NAME
set -eu
fail() {
	echo "$1" >&2
	exit 1
}
founded="The cluster was already bootstrapped. If its volumes are empty, find out why, and restore a backup."

record=$(kubectl "$@" get configmap oarlock-founded --ignore-not-found -o name) ||
	fail "Nothing was changed: kubectl cannot read the ConfigMap oarlock-founded."
[ -z "$record" ] || fail "$founded"

# The answer is "occupied", or else the line of the settings that has the cluster id, if there is one.
answer=$(kubectl "$@" exec oarlock-0 -- sh -c \
	'if [ -e /data/server ]; then echo occupied; else grep -s "^ *id *=" /etc/oarlock/cluster.toml || true; fi') ||
	fail "Nothing was changed. Wait until the pod oarlock-0 runs, and try again."
[ "$answer" != occupied ] || fail "Nothing was changed: the volume of oarlock-0 already holds a server."

kubectl "$@" create configmap oarlock-founded --from-literal="at=$(date -u +%Y-%m-%dT%H:%M:%SZ)" --from-literal="cluster=$answer" ||
	fail "No cluster was bootstrapped by this run: kubectl cannot create the ConfigMap oarlock-founded."
# The record stays after a failure, because the command may have run although kubectl has failed.
kubectl "$@" exec oarlock-0 -- touch /data/found ||
	fail "The bootstrap may not have begun. If oarlock-0 keeps waiting, delete the ConfigMap oarlock-founded and try again."
echo "oarlock-0 bootstraps the cluster. Follow it with: kubectl logs oarlock-0"
