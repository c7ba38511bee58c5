#!/bin/sh
# Runs the install commands of docs/start/install.md and docs/go/hashicorp.md as a new user would, from a clone and from a
# git URL, and then the README's program on three servers. Last, it tags a release as CONTRIBUTING.md describes.
# The URL is that of a temporary repository with the working tree's files.
# Each user has an empty home folder and no network. Builds inherit GOFLAGS and Go's build cache.
# GO is the go command, PYTHON the interpreter, and PORT the first of three free ports.
cd "$(dirname "$0")/.." || exit 1
. scripts/toolchain.sh
root=$PWD
python=${PYTHON:-python3}
work=$(mktemp -d) || exit 1
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT # Go makes its module cache read-only.
trap 'exit 1' INT TERM

fail() {
	printf 'FAILED: %s\n' "$*" >&2
	exit 1
}

block() { # block PAGE HEADING NUMBER: prints a block of shell commands below a heading
	awk -v heading="$2" -v wanted="$3" '
		/^```/ { inside = !inside; chosen = below && $0 == "```sh" && ++number == wanted; next }
		!inside && /^#/ { below = $0 == heading }
		chosen { print; found = 1 }
		END { exit !found }' "$root/$1" || fail "$1 has no block $3 below $2"
}

# The repository has a fixed author and date, so the same files get the same version, and Go's cache serves them again.
create_repository() (
	export GIT_CONFIG_GLOBAL=/dev/null GIT_DIR="$work/oarlock.git" GIT_WORK_TREE="$root"
	export GIT_AUTHOR_NAME=test GIT_AUTHOR_EMAIL=test@example.com GIT_AUTHOR_DATE=2026-01-01T00:00:00Z
	export GIT_COMMITTER_NAME=test GIT_COMMITTER_EMAIL=test@example.com GIT_COMMITTER_DATE=2026-01-01T00:00:00Z
	git add --all && git -c gc.auto=0 commit -q -m "The working tree"
)

# download fetches the dependencies. Nothing after it uses the network. `go mod tidy` also needs those of their tests.
download() {
	go mod tidy -diff && go -C hashicorp mod tidy -diff || return 1
	if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
		echo "skipped: the pip commands: no $python with venv (Debian: apt install python3-venv)"
		python=
		return
	fi
	"$python" -m venv "$work/venv" &&
		"$work/venv/bin/pip" download -q --disable-pip-version-check -d "$work/wheels" setuptools
}

# new_user moves to an empty home folder. Go's only proxy is the real module cache, and git reads only local repositories.
new_user() { # new_user NAME
	GOCACHE=$(go env GOCACHE) GOFLAGS=$(go env GOFLAGS) GOPROXY=file://$(go env GOMODCACHE)/cache/download
	HOME=$work/$1
	PREFIX=$HOME/prefix
	PATH=$HOME/go/bin:$work/venv/bin:$PATH
	unset GOPATH GOBIN GOMODCACHE GOENV GOPRIVATE GONOPROXY GOWORK GIT_CONFIG_GLOBAL XDG_CONFIG_HOME XDG_CACHE_HOME
	unset GO MAKEFLAGS MAKELEVEL DESTDIR LIBDIR LD_LIBRARY_PATH PYTHONPATH
	unset OARLOCK_CONFIG OARLOCK_LIBRARY OARLOCK_LIBRARY_PREBUILT OARLOCK_COMMAND_PREBUILT
	export HOME PREFIX PATH GOCACHE GOFLAGS GOPROXY GOSUMDB=off GOTOOLCHAIN=local GIT_ALLOW_PROTOCOL=file
	export PIP_NO_INDEX=1 PIP_FIND_LINKS="$work/wheels" PIP_DISABLE_PIP_VERSION_CHECK=1
	mkdir "$HOME" && cd "$HOME" || exit 1
	go telemetry off || exit 1 # Its background process would write to the folder while that is being removed.
}

# follow runs a block of a page, and stops at the first line that fails. `make install` needs no root below PREFIX.
follow() { # follow PAGE HEADING NUMBER
	block "$@" >"$work/commands"
	while IFS= read -r command <&3; do
		case $command in pip*) [ -n "$python" ] || continue ;; esac
		echo "\$ $command"
		eval "$command" || fail "$1: $command"
	done 3<"$work/commands"
}
sudo() { "$@"; }

new_module() { # new_module NAME: the program comes from standard input
	mkdir "$HOME/$1" && cd "$HOME/$1" && cat >main.go || exit 1
}

# three_servers types one word into each server. A server must outlast its input. timeout passes the signal that stops
# it to both `go run` and the program, which then prints the result of Close.
three_servers() {
	block README.md "## A program" 1 | sed 's/ *#.*//' >"$work/commands"
	read -r run <"$work/commands" || fail "README.md does not say how to start the servers"
	port=${PORT:-4681}
	members=1@127.0.0.1:$port,2@127.0.0.1:$((port + 1)),3@127.0.0.1:$((port + 2))
	run=${run% 1}
	$run 1 -h 2>usage || fail "README.md: $run 1: $(cat usage)" # This compiles the program once for all three.
	mkfifo answers.1 answers.2 answers.3 || exit 1
	servers=
	for id in 1 2 3; do
		# shellcheck disable=SC2086
		echo hello | timeout 600 $run "$id" -members "$members" >"answers.$id" 2>"log.$id" &
		servers="$servers $!"
	done
	exec 5<answers.1 6<answers.2 7<answers.3
	read -r first <&5
	read -r second <&6
	read -r third <&7
	for server in $servers; do
		kill "$server" || fail "a server has ended with its input: $(cat log.1 log.2 log.3)"
	done
	closed=$({ cat <&5 && cat <&6 && cat <&7; } | tr -d '\n')
	counts=$(printf '%s\n' "$first" "$second" "$third" | sort | tr '\n' ' ')
	[ "$closed: $counts" = "<nil><nil><nil>: 1 <nil> 2 <nil> 3 <nil> " ] ||
		fail "the servers counted $counts and closed with $closed: $(cat log.1 log.2 log.3)"
}

check_go() { # check_go HEADING
	[ -x "$HOME/go/bin/oarlock" ] || fail "$1 has not installed the command"
	awk '/^```go$/ { on = 1; next } /^```$/ && on { exit } on' "$root/README.md" >"$work/main.go"
	new_module words <"$work/main.go"
	init=$(grep -o '`go mod init [^`]*`' "$root/README.md" | tr -d '`')
	$init || fail "README.md: $init"
	follow docs/start/install.md "$1" 2
	three_servers
}

# check_hashicorp builds a program with that module, which must get the oarlock that the README's program has got.
check_hashicorp() { # check_hashicorp BLOCK
	wanted=$(go -C "$HOME/words" list -m -f '{{.Dir}}' github.com/oarlock/oarlock) || exit 1
	new_module orders <<-'END'
		package main

		import "github.com/oarlock/oarlock/hashicorp"

		func main() { println(hashicorp.ID("node-a")) }
	END
	go mod init orders || exit 1
	follow docs/go/hashicorp.md "# From hashicorp/raft" "$1"
	go list -export . || fail "a program with the module hashicorp does not compile"
	got=$(go list -m -f '{{.Dir}}' github.com/oarlock/oarlock) || exit 1
	[ "$got" = "$wanted" ] || fail "the module hashicorp uses $got, not $wanted"
}

# check_python also uninstalls the package, for the next user.
check_python() {
	[ -n "$python" ] || return 0
	cd "$HOME" || exit 1
	python -I -c 'import oarlock; oarlock.Config.generate(3, "data", 7001)' || fail "Python cannot use the library"
	"$work/venv/bin/oarlock" --version || fail "pip has not installed the command"
	pip uninstall -q -y oarlock || exit 1
}

# scripts/install-test.sh tests the other ways to link.
check_c() {
	cd "$HOME" || exit 1
	printf '#include <oarlock.h>\nint main(void) { return OAR_CHECK_ABI() != OAR_OK; }\n' >abi.c
	gcc abi.c -I"$PREFIX/include" -L"$PREFIX/lib" -Wl,-rpath,"$PREFIX/lib" -loarlock -o abi && ./abi ||
		fail "C cannot use the library"
	"$PREFIX/bin/oarlock" --version || fail "make install has not installed the command"
}

from_a_clone() (
	new_user clone
	follow docs/start/install.md "## From a clone" 1
	# shellcheck disable=SC2034
	CLONE=$PWD
	check_c
	check_python
	check_go "## From a clone"
	check_hashicorp 1
)

from_a_url() (
	new_user url
	follow docs/start/install.md "## From a git URL" 1
	check_python
	check_go "## From a git URL"
	check_hashicorp 2
)

tag_a_release() (
	new_user maintainer
	git config --global user.name test && git config --global user.email test@example.com || exit 1
	git clone -q "$URL" oarlock && cd oarlock || exit 1
	follow CONTRIBUTING.md "## Publish a release" 1
)

# A user who names only the module hashicorp must get the release of both modules.
from_tags() (
	new_user tags
	git config --global url."$URL".insteadOf https://github.com/oarlock/oarlock || exit 1
	export GOPRIVATE=github.com/oarlock
	mkdir orders && cd orders && go mod init orders || exit 1
	go get github.com/oarlock/oarlock/hashicorp || fail "cannot get the released module hashicorp"
	for module in github.com/oarlock/oarlock github.com/oarlock/oarlock/hashicorp; do
		selected=$(go list -m -f '{{.Version}}' "$module") || exit 1
		[ "$selected" = "v$(cat "$root/VERSION")" ] || fail "$module has version $selected, which is not the release"
	done
)

# shellcheck disable=SC2046
unset $(git rev-parse --local-env-vars) # A git hook sets them to the real repository.
goroot=$("${GO:-go}" env GOROOT) || exit 1
PATH=$goroot/bin:$PATH
# shellcheck disable=SC2034
URL=file://$work/oarlock.git

git init -q --bare --initial-branch=main "$work/oarlock.git" && create_repository || fail "cannot create the repository"
download || fail "cannot download the dependencies"
from_a_clone || exit 1
echo "from a clone: ok"
from_a_url || exit 1
echo "from a git URL: ok"
tag_a_release && from_tags || exit 1
echo "from the tags of a release: ok"
