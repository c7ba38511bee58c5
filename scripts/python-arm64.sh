#!/bin/sh
# Runs Debian's Python for arm64 under emulation, with the arguments of this script. The first run unpacks its packages
# into build/pythons/arm64. That needs no root, and does not change the packages of the system.
root=$(cd "$(dirname "$0")/.." && pwd)/build/pythons/arm64
fail() { printf '%s\n' "$*" >&2; exit 1; }

apt_arm64() {
	apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Dir::State="$root/apt" \
		-o Dir::State::status="$root/apt/status" -o Dir::Cache="$root/apt" "$@"
}

unpack() {
	rm -rf "$root" && mkdir -p "$root/apt/lists/partial" "$root/apt/archives/partial" && : >"$root/apt/status" || return 1
	apt_arm64 update && apt_arm64 install --download-only --no-install-recommends python3 || return 1
	for package in "$root"/apt/archives/*.deb; do
		dpkg-deb -x "$package" "$root" || return 1
	done
	[ -e "$root/lib" ] || ln -s usr/lib "$root/lib" || return 1 # Programs expect their loader in /lib.
	rm -rf "$root/apt" && : >"$root/complete"
}

command -v qemu-aarch64 >/dev/null || fail "missing: qemu-aarch64. Debian: apt install qemu-user"
[ -f "$root/complete" ] || unpack >&2 || fail "cannot get Python for arm64: this needs apt-get with Debian's package sources"
unset PYTHONDONTWRITEBYTECODE # The packages contain no bytecode, and compiling it at each start is slow under emulation.
exec qemu-aarch64 -L "$root" "$root/usr/bin/python3" "$@"
