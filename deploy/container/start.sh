#!/bin/sh
# Runs one server of a cluster whose servers are named NAME-0, NAME-1 and so on, like the pods of a StatefulSet. A
# server with an empty volume joins the cluster. It bootstraps a cluster only if the volume contains the file "found",
# which deploy/kubernetes/found.sh creates and this script then removes.
set -eu
name=${OARLOCK_NAME:-$(hostname)}
volume=${OARLOCK_VOLUME:-/data}
address=${OARLOCK_ADDRESS:-$name.oarlock:4501}        # where the other servers reach this one
listen=${OARLOCK_LISTEN:-0.0.0.0:4501}
metrics=${OARLOCK_METRICS:-0.0.0.0:7190}
cluster=${OARLOCK_CLUSTER:-oarlock-ready:4501}        # address of any ready server
id=$((${name##*-} + 1))

found() {
	cat >"$1/cluster.toml" <<END
[cluster]
id = "$(cat /proc/sys/kernel/random/uuid)"
insecure = true

[metrics]
listen = "$metrics"

[[member]]
id = $id
address = "$address"
listen = "$listen"
data = "store"
END
	oarlock init "$1/cluster.toml"
}

join() {
	oarlock join "$1/cluster.toml" "$id" --from "$cluster" --address "$address" --listen "$listen" --data store --insecure &&
		sed -i "s|^\[metrics\]\$|&\nlisten = \"$metrics\"|" "$1/cluster.toml" && touch "$1/joins"
}

# Prepare the server in a temporary directory, and rename it when complete. An existing server is never changed.
while [ ! -e "$volume/server" ]; do
	rm -rf "$volume/new"
	mkdir "$volume/new"
	if [ -e "$volume/found" ]; then
		rm "$volume/found"
		found "$volume/new"
	elif ! join "$volume/new"; then
		echo "$volume is empty, and no cluster answers at $cluster; trying again" >&2
		sleep 2
		continue
	fi
	mv "$volume/new" "$volume/server"
done
config=$volume/server/cluster.toml

# A new server becomes a member as soon as it runs. A member whose volume was lost replaces its old store. The
# cluster refuses either change while the change could cost it its majority.
admit() {
	while sleep 1; do
		if oarlock member add "$config" "$id@$address" || oarlock member replace "$config" "$id@$address"; then break; fi
	done
	rm "$volume/server/joins"
}
if [ -e "$volume/server/joins" ]; then admit & fi

exec oarlock node "$config" "$id"
