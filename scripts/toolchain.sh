# shellcheck shell=sh
# Selects a tested Go if the installed one is older or newer: Pebble does not compile with a release that it does not know.
# Every script that builds reads this one with `.`. It sets GO, and exports GOTOOLCHAIN if necessary.
GO=${GO:-go}

# chosen_go prints GOTOOLCHAIN from the environment or from `go env -w`. `go env GOTOOLCHAIN` would also print the default
# of a Linux distribution, which is not the user's choice.
chosen_go() (
	settings=$(cd / && GOTOOLCHAIN=local go env GOENV)
	chosen=${GOTOOLCHAIN:-}
	[ -n "$chosen" ] || [ ! -f "$settings" ] || chosen=$(sed -n 's/^GOTOOLCHAIN=//p' "$settings")
	echo "${chosen:-auto}"
)

# An untested Go is never refused, because a build without Pebble may work.
select_tested_go() {
	tested_go=go1.27.5 # docs/start/install.md names these versions too.
	installed_go=$(cd / && GOTOOLCHAIN=local go env GOVERSION)
	case $installed_go in go1.26.* | go1.27.*) return ;; esac
	untested="oarlock is not tested with $installed_go"
	case $(chosen_go) in
	auto | local+auto)
		if [ "$(cd / && GOTOOLCHAIN=$tested_go go env GOVERSION)" = "$tested_go" ]; then
			echo "$untested, so this build uses $tested_go. To choose another, set GOTOOLCHAIN"
			export GOTOOLCHAIN="$tested_go"
		else # There is no network, or this Go is older than 1.21.
			echo "warning: $untested, which could not fetch $tested_go. If the build fails, install that: https://go.dev/dl"
		fi
		;;
	local) echo "warning: $untested, which GOTOOLCHAIN=local selects. If the build fails, set GOTOOLCHAIN=auto" ;;
	esac
}

if [ "$GO" = go ] && command -v go >/dev/null 2>&1; then
	select_tested_go >&2
fi
