#!/bin/sh
# Bootstraps the cluster of oarlock.yaml: the first server begins with an empty state, and the others join it. This happens
# once. The ConfigMap oarlock-founded records it outside the volumes, so that a cluster whose volumes are missing is not
# replaced by an empty one. Arguments go to kubectl: sh found.sh --namespace NAME
set -eu
if ! kubectl "$@" create configmap oarlock-founded --from-literal="at=$(date -u +%Y-%m-%dT%H:%M:%SZ)"; then
	echo "The cluster was already bootstrapped. If its volumes are empty, find out why, and restore a backup." >&2
	exit 1
fi
if ! kubectl "$@" exec oarlock-0 -- sh -c 'if [ -e /data/server ]; then echo "the volume holds a server"; exit 1; fi; touch /data/found'; then
	kubectl "$@" delete configmap oarlock-founded
	echo "No cluster was bootstrapped. Wait until the pod oarlock-0 runs, and try again." >&2
	exit 1
fi
echo "oarlock-0 bootstraps the cluster. Follow it with: kubectl logs oarlock-0"
