# Functions for the tests that run the files in deploy/ under real supervisors. Source this file from bash.
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
here=$repo/scripts/deployment
. "$repo/scripts/toolchain.sh"

fail() {
	echo "FAILED: $*" >&2
	exit 1
}

# require FILE_OR_COMMAND=DEBIAN_PACKAGE...: fails unless this machine can run the test. It installs no system package,
# because some of them start services.
require() {
	[ "$(id -u)" = 0 ] || fail "this test needs root, to create namespaces and cgroups"
	[ -d /sys/fs/cgroup/memory ] || fail "this test needs cgroup v1; use a virtual machine with systemd.unified_cgroup_hierarchy=0"
	local need missing=()
	for need in unshare=util-linux ip=iproute2 "$@"; do
		command -v "${need%=*}" >/dev/null || missing+=("${need#*=}")
	done
	[ ${#missing[@]} = 0 ] || fail "packages are missing; on Debian: apt-get install --no-install-recommends ${missing[*]}"
}

# soon SECONDS COMMAND...: repeats a command until it succeeds. Only a failing test waits for the whole time.
soon() {
	local end=$((SECONDS + $1)) output
	shift
	until output=$("$@" 2>&1); do
		[ $SECONDS -lt $end ] || fail "$*: $output"
		sleep 1
	done
}

# documented PAGE HEADING [BLOCK]: prints the sh blocks between a heading of a page in docs/ and the next heading, or only
# the one with that number.
documented() {
	awk -v heading="$2" -v only="${3:-0}" '
		/^```/ { in_block = !in_block; is_shell = ($0 == "```sh"); blocks += is_shell && in_section; next }
		!in_block && /^#+ / { sub(/^#+ /, ""); in_section = ($0 == heading) }
		in_block && is_shell && in_section && (only == 0 || only == blocks) { print; found = 1 }
		END { exit !found }' "$repo/docs/$1" || fail "docs/$1 has no commands under \"$2\""
}

# sandboxed COMMAND...: runs a command in its own namespaces, whose network has no link to the outside. Its cgroups are
# below those of the caller, whose limits therefore still apply. When the command ends, the kernel ends all processes
# of the sandbox and drops its mounts. The directory $work exists for the time of the command.
sandboxed() {
	local controller path file
	work=$(mktemp -d) cgroups=() sandbox=
	export work
	trap remove_sandbox EXIT
	trap 'exit 130' INT TERM HUP
	while IFS=: read -r _ controller path; do
		controller=${controller#name=}
		path=/sys/fs/cgroup/${controller:-unified}${path%/}
		[ -d "$path" ] || continue
		mkdir "$path/oarlock-test-$$"
		cgroups+=("$path/oarlock-test-$$")
		if [ "$controller" = cpuset ]; then
			for file in cpuset.cpus cpuset.mems; do cat "$path/$file" >"$path/oarlock-test-$$/$file"; done
		fi
	done </proc/self/cgroup
	(
		for path in "${cgroups[@]}"; do echo $BASHPID >"$path/cgroup.procs"; done
		exec unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child --mount-proc bash "$here/sandbox.sh" "$@"
	) &
	sandbox=$!
	wait $sandbox
}

remove_sandbox() {
	local path
	if [ -n "$(jobs -pr)" ]; then kill -KILL "$sandbox"; fi
	wait
	# A cgroup is busy until the kernel has ended its last process.
	for path in "${cgroups[@]}"; do soon 60 find "$path" -depth -type d -exec rmdir {} +; done
	rm -rf "$work"
}
