#!/bin/bash
# Runs the commands of docs/operate/kubernetes.md on a real kubelet. A writer keeps a ledger of its writes, and after each step
# the cluster must have all that were acknowledged. ONLY=a,b selects steps; a step first runs those that it needs.
set -euo pipefail
. "$(dirname "$0")/common.sh"
all_steps=(roll rotate lose damage grow shrink recover restore protect application)
IFS=, read -ra steps <<<"${ONLY:-}"
[ ${#steps[@]} != 0 ] || steps=("${all_steps[@]}")
programs=$repo/build/kubernetes

if [ $$ != 1 ]; then
	for step in "${steps[@]}"; do
		[[ " ${all_steps[*]} " = *" $step "* ]] || fail "ONLY has the unknown step \"$step\"; the steps are: ${all_steps[*]}"
	done
	require buildah=buildah runc=runc containerd=containerd /usr/lib/cni/bridge=containernetworking-plugins nft=nftables \
		/bin/busybox=busybox-static conntrack=conntrack dnsmasq=dnsmasq-base jq=jq openssl=openssl
	! ldd /bin/busybox >/dev/null 2>&1 || fail "/bin/busybox is not static; on Debian: apt-get install busybox-static"
	if [ ! -x "$programs/bin/kubelet" ]; then
		command -v micromamba >/dev/null || fail "micromamba is missing; it installs Kubernetes from conda-forge into $programs"
		micromamba create --yes --quiet --prefix "$programs" --override-channels --channel conda-forge \
			kubernetes-{server,node,client}=1.34 etcd
	fi
	(cd "$repo" && "$GO" mod download)
	sandboxed bash "$here/kubernetes.sh"
	exit
fi

. "$here/cluster.sh"
export PATH=$work/bin:$programs/bin:$PATH KUBECONFIG=$work/kubeconfig KUBECACHEDIR=$work/cache
config=/etc/oarlock/cluster.toml
ledger=$work/ledger/writes # one line for each write: when it began, when it was acknowledged or "-", and its key

report_failure() {
	[ $? != 0 ] || return 0
	set +e
	exec >&3 2>&3
	tail -n 40 "$work/log/commands"
	kubectl get pods --request-timeout 10s
	for pod in $(kubectl get pods --request-timeout 10s -o name); do
		echo "== $pod"
		kubectl logs --request-timeout 10s --tail 15 "$pod"
	done
	kubectl get events --request-timeout 10s --field-selector type=Warning | tail
	echo "FAILED: $step"
}

# follow HEADING [BLOCK]: runs the commands of a section of the page, or only those of its block with that number.
follow() {
	local commands
	commands=$(documented operate/kubernetes.md "$@")
	timeout 900 bash -euxo pipefail -c "$commands"
}

oarlock() { kubectl exec oarlock-0 -- oarlock "$@"; }
volume_of() { echo "$work/volumes/$(kubectl get pvc "data-$1" -o 'jsonpath={.spec.volumeName}')"; }
store_of() { grep '^store ' "$(volume_of "$1")/server/store/log/identity"; }
cluster_id() { sed -n 's/^id = "\(.*\)"/\1/p' "$(volume_of oarlock-2)/server/cluster.toml"; }
acknowledged() { awk '$2 != "-" { print $3 }' "$ledger" | sort; }
has_acknowledged() { [ "$(acknowledged | wc -l)" -ge "$1" ]; }
await_writes() { soon 300 has_acknowledged $(($(acknowledged | wc -l) + $1)); }

# start_writer COMMAND: starts a client pod that runs COMMAND again and again, each time with a new $key.
start_writer() {
	local loop='trap exit TERM
		while sleep 0.5; do
			key=w$(cat /proc/sys/kernel/random/uuid) began=$(date +%s) ended=-
			if eval "$0"; then ended=$(date +%s); fi
			echo "$began $ended $key" >>/ledger/writes
		done'
	jq -n --arg loop "$loop" --arg write "$1" --arg ledger "$work/ledger" '{apiVersion: "v1", kind: "Pod",
		metadata: {name: "writer", labels: {"oarlock-client": "true"}},
		spec: {containers: [{name: "writer", image: "localhost/oarlock:test", command: ["sh", "-c", $loop, $write],
			env: [{name: "OARLOCK_SECRET", valueFrom: {secretKeyRef: {name: "oarlock-client", key: "secret", optional: true}}}],
			volumeMounts: [{name: "ledger", mountPath: "/ledger"}]}],
		volumes: [{name: "ledger", hostPath: {path: $ledger}}]}}' | kubectl create -f -
	await_writes 3
}
start_kv_writer() { start_writer 'oarlock kv -c oarlock-ready:4501 put $key v'; }
stop_writer() { kubectl delete pod writer; }

renew_token() {
	follow "Connect a client"
	stop_writer
	start_kv_writer
}

# is_served TOKEN: reports whether a client with that token, or with none, can read the members.
is_served() { kubectl exec oarlock-0 -- env "OARLOCK_SECRET=$1" oarlock member list oarlock-ready:4501 --timeout 5s; }
token() { kubectl get secret oarlock-client -o 'jsonpath={.data.secret}' | base64 -d; }

# admits_only_tokens OLD_TOKEN: checks that the client's token is valid, and that the old one, which may be empty, is not.
admits_only_tokens() {
	soon 60 is_served "$(token)"
	if is_served "$1"; then fail "a client without a valid token is served"; fi
}

# refuses_leaked_token VOTERS: checks every server, with a token of the present secret.
refuses_leaked_token() {
	local pod leaked
	leaked=$(oarlock secret --client leaked)
	for pod in $(seq 0 $(($1 - 1))); do
		if kubectl exec "oarlock-$pod" -- env "OARLOCK_SECRET=$leaked" oarlock member list 127.0.0.1:4501 --timeout 1s 2>"$work/refusal"; then
			fail "oarlock-$pod serves a revoked token"
		fi
		grep -q 'probably revoked' "$work/refusal" || fail "oarlock-$pod fails for another reason: $(cat "$work/refusal")"
	done
}

stored_by_kv() { oarlock kv -c $config export | jq -r .key; }
stored_by_application() { kubectl exec oarlock-2 -- wget -q -O - http://127.0.0.1:8080/words | jq -r 'keys[]'; }

has_voters() { [ "$(oarlock member list $config | grep -c ' voter ')" = "$1" ] && oarlock member wait $config; }

# verify VOTERS: checks that the cluster is healthy, accepts writes, and has every acknowledged write.
verify() {
	local lost
	soon 300 has_voters "$1"
	await_writes 3
	acknowledged >"$work/acknowledged"
	$stored | sort >"$work/stored"
	lost=$(comm -23 "$work/acknowledged" "$work/stored")
	[ -z "$lost" ] || fail "acknowledged writes are lost: $lost"
	[ "$(oarlock status $config | grep -c '^[0-9] ')" = "$1" ] || fail "status does not list $1 servers"
	[ "$PWD" != "$work/kv" ] || refuses_leaked_token "$1"
	echo "ok: $step, $(wc -l <"$work/acknowledged") acknowledged writes, after $SECONDS s" >&3
}

# enter NAMESPACE: stops the previous cluster, and begins with a new copy of the manifests and an empty ledger.
enter() {
	kubectl delete statefulset,deployment,pod --all
	kubectl create namespace "$1"
	kubectl config set-context --current --namespace "$1"
	cp -r "$repo/deploy/kubernetes" "$work/$1"
	cd "$work/$1"
	sed -i 's/cpu: [0-9]*m/cpu: 10m/' ./*.yaml # The one node has to hold all pods.
	install -D -m 666 /dev/null "$ledger"
}

step_found() {
	enter kv
	stored=stored_by_kv
	image=localhost/oarlock:test follow "Name the image"
	follow "Create the secret"
	follow "Start a new cluster"
	follow "Connect a client"
	if sh found.sh; then fail "found.sh ran a second time"; fi
	start_kv_writer
	admits_only_tokens ""
	soon 300 has_voters 3
	oarlock revoke -c $config leaked
	verify 3
}

step_roll() {
	sed -i 's/^    \[tls\]/    [logging]\n    format = "json"\n\n&/' oarlock.yaml
	follow "Change settings or the image"
	kubectl logs oarlock-0 | grep '^{"time"' || fail "the new setting has no effect"
	verify 3
}

step_rotate() {
	local old
	old=$(token)
	follow "Rotate the secret" 1
	await_writes 3
	renew_token
	follow "Rotate the secret" 2
	admits_only_tokens "$old"
	verify 3
}

step_lose() {
	local old
	old=$(store_of oarlock-0)
	pod=oarlock-0 follow "Replace a volume"
	verify 3
	[ "$(store_of oarlock-0)" != "$old" ] || fail "the volume was not replaced"
}

step_damage() {
	local store old segment
	store=$(volume_of oarlock-1)/server/store old=$(store_of oarlock-1)
	for segment in "$store"/log/segments/*; do printf damage | dd of="$segment" bs=1 seek=16 conv=notrunc; done
	kubectl delete pod oarlock-1
	soon 300 test -d "$store/damaged/log"
	verify 3
	[ "$(store_of oarlock-1)" != "$old" ] || fail "the store was not replaced"
}

step_grow() {
	follow Grow
	verify 5
}

step_shrink() {
	grep -q 'replicas: 5' oarlock.yaml || step=grow step_grow
	follow Shrink
	verify 3
}

# stop_old_cluster runs the first two steps of "Restore a backup".
stop_old_cluster() {
	follow "Choose a cluster id"
	follow "Restart all pods at once"
	for pod in oarlock-{0,1,2}; do soon 300 is_waiting $pod; done
}

is_waiting() {
	[ -z "$(kubectl get pod "$1" -o 'jsonpath={.metadata.deletionTimestamp}')" ] && kubectl logs "$1" | grep 'the pod is waiting'
}

step_recover() {
	local old
	if grep -q 'replicas: 5' oarlock.yaml; then step=shrink step_shrink; fi
	old=$(cluster_id)
	# The loss of a majority may take writes that only this majority has. The survivor must have them all.
	stop_writer
	oarlock member wait $config
	kubectl delete pvc data-oarlock-0 data-oarlock-1 --wait=false
	kubectl delete pod oarlock-0 oarlock-1 --wait=false # kubectl can wait for ever if a pod returns at once.
	for pod in oarlock-{0,1}; do soon 300 is_waiting $pod; done
	stop_old_cluster
	echo "$old" | follow "Recover after the loss of a majority"
	follow "Restore a backup"
	if sh restore.sh state.backup; then fail "restore.sh ran a second time for one id"; fi
	start_kv_writer
	verify 3
}

is_archived() { kubectl exec deploy/oarlock-archive -- oarlock backup --info "/archive/$1" --until "$2"; }
has_write_after() { awk -v time="$1" '$1 > time && $2 != "-" { found = 1 } END { exit !found }' "$ledger"; }

# choose_moment ID: sets moment and until to an archived time with writes before and after it, and stops the writer.
choose_moment() {
	soon 300 kubectl exec deploy/oarlock-archive -- oarlock backup --info "/archive/$1"
	await_writes 6
	moment=$(date +%s)
	until=$(date -u -d "@$moment" +%FT%TZ)
	soon 300 has_write_after "$moment"
	soon 300 is_archived "$1" "$until"
	stop_writer
}

# expect_state_of_moment checks that the later writes are gone, and leaves those in the ledger that must be there. The
# ledger has whole seconds, so a write within a second or two of the moment may be on either side.
expect_state_of_moment() {
	local newer
	$stored | sort >"$work/stored"
	newer=$(awk -v time="$moment" '$1 > time { print $3 }' "$ledger" | sort | comm -12 - "$work/stored")
	[ -z "$newer" ] || fail "the state at $until has later writes: $newer"
	awk -v time="$moment" '$2 != "-" && $2 <= time - 2' "$ledger" >"$work/kept"
	cat "$work/kept" >"$ledger"
}

step_restore() {
	local old
	if grep -q 'replicas: 5' oarlock.yaml; then step=shrink step_shrink; fi
	old=$(cluster_id)
	choose_moment "$old"
	stop_old_cluster
	old=$old until=$until follow "Take a backup from the archive"
	follow "Restore a backup"
	expect_state_of_moment
	start_kv_writer
	verify 3
	soon 300 kubectl exec deploy/oarlock-archive -- oarlock backup --check "/archive/$(cluster_id)"
}

# The cluster begins without TLS, as with the manifests of release 0.10.0.
step_protect() {
	enter plain
	stored=stored_by_kv
	image=localhost/oarlock:test follow "Name the image"
	cp oarlock.yaml shipped
	sed -i 's/^    \[cluster\]$/&\n    insecure = true/' oarlock.yaml
	follow "Start a new cluster"
	start_kv_writer
	mv shipped oarlock.yaml
	follow "Create the secret"
	follow "Protect pods that run without TLS" 1
	await_writes 3
	renew_token
	follow "Protect pods that run without TLS" 2
	admits_only_tokens ""
	verify 3
	soon 300 kubectl exec deploy/oarlock-archive -- sh -c 'oarlock backup --check /archive/*'
}

# The writer uses the Service's address, because a static busybox cannot resolve names.
start_application_writer() { start_writer 'wget -q -O /dev/null --post-data x "http://$WORDS_SERVICE_HOST:8080/words/$key"'; }

roll_back_application() {
	local cluster
	cluster=$(kubectl exec deploy/oarlock-archive -- ls /archive)
	choose_moment "$cluster"
	echo "$cluster" | cluster=$cluster until=$until follow "Roll back to an earlier time"
	expect_state_of_moment
	start_application_writer
	verify 3
}

# The application runs with certificates in place of the secret.
step_application() {
	enter words
	stored=stored_by_application
	sed -i 's|image: oarlock:latest|image: localhost/words:test|' oarlock.yaml
	image=localhost/oarlock:test follow "Name the image"
	follow "Use certificates"
	follow "Choose a cluster id"
	follow "Issue the certificate"
	follow "Issue a client's certificate"
	follow "Start a new cluster"
	kubectl expose pod oarlock-0 --name words --selector app=oarlock --port 8080
	start_application_writer
	step="application, found" verify 3
	step="application, lose" step_lose
	step="application, damage" step_damage
	step="application, rollback" roll_back_application
	soon 300 kubectl exec deploy/oarlock-archive -- sh -c 'oarlock backup --check /archive/*'
}

mkdir "$work"/{log,bin,node}
exec 3>&1 >"$work/log/commands" 2>&1
trap report_failure EXIT
step=images
cd "$work/node"
private_directories
build_images
files=$(buildah mount "$(buildah from --pull-never localhost/oarlock:test)")
[ "$(stat -c %u:%g "$files/data")" = 65532:65532 ] || fail "the image's user does not own /data"
cp "$files/bin/oarlock" "$work/bin/" # The secret and the recovery need the command on the operator's machine.
echo "ok: images, after $SECONDS s" >&3
step=cluster
start_cluster
for step in "${all_steps[@]}"; do
	[[ " ${steps[*]} " = *" $step "* ]] || continue
	if [[ $step != protect && $step != application && ! -d $work/kv ]]; then step=found step_found; fi
	"step_$step"
done
