#!/bin/bash
# Process 1 of the namespaces that `sandboxed` in common.sh creates. It hides or protects the parts of the machine that
# a kubelet or systemd would change, and then becomes the given command.
set -eu
[ $$ = 1 ] || { echo "run this script only through make test-kubernetes or make test-systemd" >&2; exit 1; }

mount -t sysfs -o ro sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ controllers _; do
	[ -n "$controllers" ] || continue
	directory=/sys/fs/cgroup/${controllers#name=}
	mkdir "$directory"
	case $controllers in
	name=*) mount -t cgroup -o "none,$controllers" cgroup "$directory" ;;
	*) mount -t cgroup -o "$controllers" cgroup "$directory" ;;
	esac
	case $controllers in *,*) for name in ${controllers//,/ }; do ln -s "$controllers" "/sys/fs/cgroup/$name"; done ;; esac
done </proc/self/cgroup

# These settings belong to the whole machine. Those in /proc/sys/net belong to the namespace.
for directory in /proc/sys/{fs,kernel,vm}; do mount --bind -o ro $directory $directory; done
mount -t tmpfs tmpfs /run
ip link set lo up
mount --make-rshared /
exec "$@"
