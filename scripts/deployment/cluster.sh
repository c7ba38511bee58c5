# Builds the images and starts a Kubernetes cluster of one node. kubernetes.sh sources this file inside its sandbox.
node_address=10.244.0.1

# private_directories keeps the files of the container tools in $work.
private_directories() {
	local directory
	for directory in /var/lib /var/log /var/tmp; do
		mkdir -p "$work/root$directory"
		mount --bind "$work/root$directory" $directory
	done
}

buildah() { command buildah --storage-driver overlay "$@"; }

# stand_in NAME OPTION...: creates a base image from busybox, because the sandbox can reach no registry.
stand_in() {
	local name=$1 container root
	shift
	container=$(buildah from scratch)
	root=$(buildah mount "$container")
	mkdir -p "$root"/{bin,etc,root,tmp}
	chmod 1777 "$root/tmp"
	echo root:x:0:0::/root:/bin/sh >"$root/etc/passwd"
	cp /bin/busybox "$root/bin/"
	case $name in */golang:*) cp --parents /etc/ssl/certs/ca-certificates.crt "$root" ;; esac
	chroot "$root" /bin/busybox --install -s /bin
	buildah config --env PATH=/usr/local/go/bin:/bin "$@" "$container"
	buildah commit --quiet --rm "$container" "$name"
}

# build_image NAME CONTAINERFILE: builds an unchanged Containerfile, with this machine's Go and its caches.
build_image() {
	buildah build --isolation chroot --pull-never --tag "localhost/$1:test" --file "$repo/$2" \
		--build-arg OARLOCK_IMAGE=localhost/oarlock:test --volume "$("$GO" env GOROOT):/usr/local/go:ro" \
		--volume "$("$GO" env GOMODCACHE):/modules:ro" --volume "$("$GO" env GOCACHE):/cache" "$repo"
}

build_images() {
	local bases
	mapfile -t bases < <(awk '$1 == "FROM" { print $2 }' "$repo/deploy/container/Containerfile")
	stand_in "${bases[0]}" --env GOFLAGS=-buildvcs=false --env GOPROXY=off --env GOTOOLCHAIN=local \
		--env GOMODCACHE=/modules --env GOCACHE=/cache
	stand_in "${bases[1]}"
	stand_in localhost/pause:test --entrypoint '["/bin/sh", "-c", "trap exit TERM; sleep 86400 & wait"]'
	build_image oarlock deploy/container/Containerfile
	build_image words examples/pod/Containerfile
}

# daemon NAME ARGUMENT...: starts a program, which ends with the sandbox.
daemon() { "$@" >"$work/log/$1" 2>&1 & }

start_network() {
	hostname node
	ip link add pods type bridge
	ip address add $node_address/24 dev pods
	ip link set pods up
	ip route add default dev pods
	echo 1 >/proc/sys/net/ipv4/ip_forward
	echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables || fail "the kernel lacks the module br_netfilter: load it"
	mkdir cni
	cat >cni/pods.conflist <<-END
		{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": true,
		 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
	END
	echo "nameserver $node_address" >resolv.conf
	[ ! -e /etc/resolv.conf ] || mount --bind resolv.conf /etc/resolv.conf
}

start_control_plane() {
	local token
	token=$(openssl rand -hex 16)
	echo "$token,admin,1,system:masters" >tokens
	openssl genrsa -out accounts.key 2048
	kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
	kubectl config set-credentials admin --token "$token"
	kubectl config set-context test --cluster test --user admin
	kubectl config use-context test
	daemon etcd --data-dir /run/etcd
	daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $node_address --cert-dir certificates \
		--token-auth-file tokens --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
		--service-account-issuer https://node --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP
	soon 300 kubectl get --raw /readyz
	# A busy machine may delay the node's heartbeats, which must not evict its pods.
	daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --node-monitor-grace-period 1h \
		--service-account-private-key-file accounts.key --root-ca-file certificates/apiserver.crt --flex-volume-plugin-dir /run/flex
	daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

start_runtime() {
	local name
	cat >containerd.toml <<-END
		version = 2
		disabled_plugins = ["io.containerd.internal.v1.opt"]
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "localhost/pause:test"
		restrict_oom_score_adj = true
		disable_apparmor = true
		disable_hugetlb_controller = true
		cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
	END
	daemon containerd --config containerd.toml
	soon 120 ctr version
	for name in pause oarlock words; do
		buildah push --quiet localhost/$name:test docker-archive:$name.tar:localhost/$name:test
		ctr --namespace k8s.io images import $name.tar
		rm $name.tar
	done
}

start_kubelet() {
	local setting
	# The kubelet insists on these values. It reads them from ordinary files, and the machine's settings stay as they are.
	for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
		kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
		echo "${setting#*=}" >"/run/${setting##*/}"
		[ ! -e "/proc/sys/${setting%=*}" ] || mount --bind "/run/${setting##*/}" "/proc/sys/${setting%=*}"
	done
	cat >kubelet.yaml <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
		authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
		authorization: {mode: AlwaysAllow}
		cgroupDriver: cgroupfs
		cgroupsPerQOS: false
		enforceNodeAllocatable: []
		failCgroupV1: false
		failSwapOn: false
		oomScoreAdj: 0
		protectKernelDefaults: true
		clusterDNS: [$node_address]
		clusterDomain: cluster.local
		resolvConf: ""
		evictionHard: {memory.available: 1Mi}
		imageGCHighThresholdPercent: 100
		volumePluginDir: /run/flex
	END
	daemon kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $node_address
	daemon kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/24 \
		--conntrack-max-per-core 0 --oom-score-adj 0
}

# serve_names is the cluster's DNS: dnsmasq without an upstream server, which gets the names from the API.
serve_names() {
	local dnsmasq
	: >/run/names
	daemon dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts=/run/names --local=/#/ \
		--listen-address=$node_address --bind-interfaces --user=root
	dnsmasq=$!
	soon 60 grep -q 'read /run/names' "$work/log/dnsmasq"
	kubectl get endpointslices --all-namespaces --watch -o name | while read -r _; do
		while read -r -t 0.2 _; do :; done # One update covers a burst of changes.
		until kubectl get services,endpointslices --all-namespaces -o json >/run/objects; do sleep 1; done
		jq -r '.items[] | "\(.metadata.namespace).svc.cluster.local" as $domain |
			if .kind == "Service" then select(.spec.clusterIP != "None") | "\(.spec.clusterIP) \(.metadata.name).\($domain)"
			else .metadata.labels["kubernetes.io/service-name"] as $service | .endpoints[]? |
				select(.hostname and .conditions.ready) | "\(.addresses[0]) \(.hostname).\($service).\($domain)" end' \
			/run/objects >/run/names
		kill -HUP $dnsmasq
	done
}

# create_volumes offers enough local volumes for all steps. The volume NAME is the directory $work/volumes/NAME.
create_volumes() {
	local name
	for name in volume-{1..20}; do
		mkdir -p "$work/volumes/$name"
		jq -n --arg name "$name" --arg path "$work/volumes/$name" '{apiVersion: "v1", kind: "PersistentVolume", metadata: {$name},
			spec: {capacity: {storage: "100Gi"}, accessModes: ["ReadWriteOnce"], local: {$path}, nodeAffinity: {required:
			{nodeSelectorTerms: [{matchExpressions: [{key: "kubernetes.io/hostname", operator: "Exists"}]}]}}}}'
	done | kubectl create -f -
}

start_cluster() {
	start_network
	start_runtime
	start_control_plane
	start_kubelet
	serve_names &
	create_volumes
	soon 300 kubectl wait --for condition=Ready node/node
	soon 300 kubectl get serviceaccount default
}
