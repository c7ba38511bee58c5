#!/bin/sh
# Replaces the cluster of oarlock.yaml by a new one with the state of a backup file. The ConfigMap must already have
# the new cluster's id: see docs/operate/kubernetes.md. Nothing is deleted: each volume keeps its old contents in /data/old-TIME.
# Further arguments go to kubectl: sh restore.sh FILE --namespace NAME
set -eu
fail() {
	echo "$1" >&2
	exit 1
}
[ $# -gt 0 ] && [ -f "$1" ] || fail "usage: sh restore.sh BACKUP_FILE [KUBECTL_OPTION...]"
file=$1
shift

# await_pods KUBECTL_OPTION...: waits until each pod runs with the new settings.
await_pods() {
	for pod in $pods; do
		tries=150
		until problem=$(kubectl "$@" exec "$pod" -- grep -q "$cluster" /etc/oarlock/cluster.toml 2>&1); do
			tries=$((tries - 1))
			[ $tries -gt 0 ] || fail "$pod does not run with the new settings: $problem. Correct that, and repeat the command."
			sleep 2
		done
	done
}

pod_ids() { kubectl "$@" get pod --selector app=oarlock --no-headers -o custom-columns=:metadata.uid; }

# restart_pods waits by itself, because kubectl can wait for ever if a pod returns at once under the same name.
restart_pods() {
	old=$(pod_ids "$@")
	kubectl "$@" delete pod --selector app=oarlock --wait=false
	left=$old
	while [ -n "$old" ] && echo "$left" | grep -qF "$old"; do
		sleep 1
		left=$(pod_ids "$@")
	done
	await_pods "$@"
}

settings=$(kubectl "$@" get configmap oarlock -o 'jsonpath={.data.cluster\.toml}')
cluster=$(echo "$settings" | sed -n "s/^ *id *= *[\"']\([0-9a-f-]*\)[\"'].*/\1/p")
[ -n "$cluster" ] || fail "Nothing was changed: set cluster.id in the ConfigMap oarlock to a new id, in lower case."
replicas=$(kubectl "$@" get statefulset oarlock -o 'jsonpath={.spec.replicas}')
pods=$(seq -f oarlock-%g 0 $((replicas - 1)))

# Two clusters with one id would be two histories. The records are outside the volumes, which may all be missing.
used="Nothing was changed: the id $cluster has been used before. Set cluster.id in the ConfigMap oarlock to a new id."
founded=$(kubectl "$@" get configmap oarlock-founded --ignore-not-found -o 'jsonpath={.metadata.name} {.data.cluster}')
restored=$(kubectl "$@" get configmap "oarlock-restored-$cluster" --ignore-not-found -o name)
case "$founded $restored" in *"$cluster"*) fail "$used" ;; esac
await_pods "$@"
for pod in $pods; do
	recorded=$(kubectl "$@" exec "$pod" -- sh -c 'grep -s "^id = " /data/server/cluster.toml || true')
	case $recorded in *"$cluster"*) fail "$used" ;; esac
done

kubectl "$@" exec -i oarlock-0 -- sh -c 'cat >/data/restore.backup && oarlock backup --check /data/restore.backup' <"$file" ||
	fail "Nothing was restored: $file cannot be copied to oarlock-0, or is not an intact backup."

now=$(date -u +%Y%m%dT%H%M%SZ)
restart_pods "$@" # The old servers stop, and do not start under the new id.
for pod in $pods; do
	kubectl "$@" exec "$pod" -- sh -ec 'cd /data; mkdir "$0"
		for name in * .[!.]*; do
			case $name in old-* | lost+found | restore.backup) ;; *) [ ! -e "$name" ] || mv "$name" "$0" ;; esac
		done' "old-$now"
done
restart_pods "$@" # An application with its own storage may still have the old files open.

[ -n "$founded" ] || kubectl "$@" create configmap oarlock-founded --from-literal="at=$now"
kubectl "$@" create configmap "oarlock-restored-$cluster" --from-literal="at=$now"
kubectl "$@" exec oarlock-0 -- oarlock init /etc/oarlock/cluster.toml --from-backup /data/restore.backup >/dev/null ||
	fail "The restore has failed. Remove the cause, set another new cluster.id, and repeat the command."
kubectl "$@" exec oarlock-0 -- rm /data/restore.backup
kubectl "$@" delete pod --selector app=oarlock-archive # It still follows the old cluster.
echo "oarlock-0 starts cluster $cluster, and the other pods join it. Each volume keeps its old contents in /data/old-$now."
