#!/bin/sh
# Runs the demo and the README's program, built for Windows, under Debian's Wine on amd64. As root, the script installs
# Wine if it is missing. It uses a temporary Wine prefix, so it leaves ~/.wine and its programs alone.
. scripts/phases.sh
. scripts/toolchain.sh

install_wine() {
	install="apt-get install -y --no-install-recommends wine wine64"
	if [ "$(id -u)" != 0 ] || ! command -v apt-get; then
		echo "missing: wine. Debian: sudo $install"
		return 1
	fi
	apt-get update && DEBIAN_FRONTEND=noninteractive $install
}

# Go's runtime needs ProcessPrng, which Wine 8 lacks. A DLL without code forwards it to RtlGenRandom (SystemFunction036),
# which takes the same arguments. Debian's ld can link for Windows.
create_prefix() {
	wine wineboot --init || return 1
	dll=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
	[ ! -e "$dll" ] || return 0
	printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$WINEPREFIX/prng.def" &&
		ld -m i386pep --shared --entry 0 -o "$dll" "$WINEPREFIX/prng.def"
}

# Wine 8 also lacks the call with which os.RemoveAll deletes a file, and returns an error that Go does not expect. So
# each program gets one more file, which selects Go's code for older versions of Windows.
build() {
	cat >"$WINEPREFIX/wine.go" <<-END || return 1
		package main
		import _ "unsafe"
		//go:linkname deleteFallback internal/syscall/windows.TestDeleteatFallback
		var deleteFallback bool
		func init() { deleteFallback = true }
	END
	cat >"$WINEPREFIX/overlay.json" <<-END || return 1
		{"Replace": {"cmd/oarlock/wine.go": "$WINEPREFIX/wine.go", "examples/words/wine.go": "$WINEPREFIX/wine.go"}}
	END
	GOOS=windows GOARCH=amd64 "$GO" build -trimpath -overlay "$WINEPREFIX/overlay.json" -ldflags=-checklinkname=0 \
		-o "$folder/" ./cmd/oarlock ./examples/words
}

WINEPREFIX=$(mktemp -d) || exit 1
# The overrides keep Wine from downloading .NET and a browser, and from adding entries to the desktop's menus.
export WINEPREFIX WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
trap '{ wineserver -k; wineserver -w; } 2>/dev/null; rm -rf "$WINEPREFIX"' EXIT
trap 'exit 1' INT TERM
# The programs run on drive C. On drive Z, they would find Linux's /proc.
folder="$WINEPREFIX/drive_c/My programs"

again="make test-wine"
echo "oarlock: make test-wine"
echo
command -v wine >/dev/null || phase "install: Wine" install_wine || finish
phase "set up: $(wine --version)" create_prefix || finish
phase "build: the command and the README's program" build || finish
phase "oarlock demo" env -C "$folder" wine oarlock.exe demo
phase "the README's program" env OARLOCK_WINE_FOLDER="$folder" "$GO" test -count=1 -vet=off -v -run UnderWine ./examples/words
finish
