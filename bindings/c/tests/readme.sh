#!/bin/sh
# Runs the counters from the docs on three processes. One process is killed, the counter keeps working, the restarted
# process catches up, and a backup is taken and restored. `readme.sh c` and `readme.sh cpp` extract the program from its
# guide, and restore with a settings file. With `rust`, `node` or `java`, it runs an example, and restores into a cluster
# that starts from a configuration file. PORT is the first of three ports. `readme.sh c` first runs the C code of
# docs/reference/starting.md.
cd "$(dirname "$0")/../../.." || exit 1
lib=$PWD/build/lib
work=$(mktemp -d) || exit 1
port=${PORT:-4611}
language=${1:-c}
trap 'kill -9 $(cat "$work"/pid.* 2>/dev/null) 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
fail() { printf '%s: FAILED: %s\n' "$language" "$*"; tail -n 5 "$work"/out.* 2>/dev/null; exit 1; }
need() { # need WHAT WHERE-FROM COMMAND...: without it, the test is skipped
	what=$1 from=$2
	shift 2
	"$@" >/dev/null 2>&1 || { printf '%s: skipped, there is no %s (%s)\n' "$language" "$what" "$from"; exit 0; }
}

# The examples' timeout of ten seconds is too short for a busy test machine.
adapted() {
	sed -e 's/10 [*] OAR_SECOND/60 * OAR_SECOND/; s/10 [*] SECOND/60 * SECOND/; s/10 [*] Oarlock/60 * Oarlock/; s/10s/60s/' \
		-e "s/:7101/:$port/g; s/:7102/:$((port + 1))/g; s/:7103/:$((port + 2))/g" "$@"
}
code_of() { # code_of PAGE: prints its first block in this language
	awk -v "fence=\`\`\`$language" '$0 == fence { on = 1; next } /^```$/ && on { exit } on' "$1" | adapted
}
printed() { # printed FILE PAGE: writes the program of a guide
	code_of "$2" >"$1"
	lines=$(wc -l <"$1")
	[ "$lines" -ge 30 ] && [ "$lines" -le 75 ] || fail "the program has $lines lines, not 30 to 75"
}
linked() { # linked COMPILER ARGUMENTS...
	"$@" -Wall -Wextra -Werror -Ibindings/c/include -Ibindings/cpp/include -L"$lib" -loarlock "-Wl,-rpath,$lib" || fail "it does not compile"
}
first_node() { # prints counter.c with the code of the separate calls as its main function
	sed '/^static volatile sig_atomic_t/,$d' "$work/counter.c"
	echo 'int main(void) { static long counter;'
	sed -n '/oar_state_machine machine =/,/};/p' "$work/counter.c"
	code_of docs/reference/starting.md
	echo '}'
}
case $language in
c)
	printed "$work/counter.c" docs/c/guide.md
	linked gcc "$work/counter.c" -o "$work/counter"
	mkdir "$work/first" && first_node >"$work/first/node.c" || exit 1
	linked gcc "$work/first/node.c" -o "$work/first/node"
	sum=$(cd "$work/first" && ./node 2>../out.node) || fail "the first node"
	[ "$sum" = 5 ] || fail "the first node printed $sum, not 5"
	;;
cpp)
	printed "$work/counter.cpp" docs/c/cpp.md
	linked g++ -std=c++17 "$work/counter.cpp" -o "$work/counter"
	;;
rust)
	need "Rust 1.80" "https://rustup.rs" rustc --edition 2021 --version
	cp examples/rust-counter/oarlock.rs "$work/" && adapted examples/rust-counter/counter.rs >"$work/counter.rs" || exit 1
	rustc --edition 2021 -O -D warnings -L "$lib" -C "link-arg=-Wl,-rpath,$lib" "$work/counter.rs" -o "$work/counter" || fail "it does not compile"
	;;
node)
	need "Node.js 18" "https://nodejs.org" node -e 'process.exit(parseInt(process.versions.node) < 18 ? 1 : 0)'
	headers=${NODE_HEADERS:-$(node -p 'require("path").resolve(process.execPath, "../../include/node")')}
	need "$headers/node_api.h" "Debian: apt install libnode-dev; or set NODE_HEADERS" test -f "$headers/node_api.h"
	adapted examples/node-counter/oarlock.c >"$work/oarlock.c" && cp examples/node-counter/counter.js "$work/" || exit 1
	linked gcc -shared -fPIC -I"$headers" "$work/oarlock.c" -o "$work/oarlock.node"
	printf '#!/bin/sh\nexec node counter.js "$@"\n' >"$work/counter" && chmod +x "$work/counter" || exit 1
	;;
java)
	jna=${JNA_JAR:-/usr/share/java/jna.jar}
	need "Java 17" "Debian: apt install default-jdk-headless" javac --release 17 --version
	need "$jna" "Debian: apt install libjna-java; or set JNA_JAR" test -f "$jna"
	adapted examples/java-counter/Counter.java >"$work/Counter.java" || exit 1
	javac --release 17 -Xlint:all,-path -Werror -cp "$jna" "$work/Counter.java" || fail "it does not compile"
	printf '#!/bin/sh\nexec java -cp "%s:." "-Djna.library.path=%s" Counter "$@"\n' "$jna" "$lib" >"$work/counter" && chmod +x "$work/counter" || exit 1
	;;
esac
cp build/bin/oarlock "$work/oarlock" && cd "$work" || exit 1
file='' settings=''

start() { # start ID
	case $language in
	c | cpp) ./counter "$1" "data/$1" ${settings:+"$settings"} >"out.$1" 2>&1 & ;;
	*) ./counter ${file:+"$file"} "$1" >"out.$1" 2>&1 & ;;
	esac
	echo $! >"pid.$1"
}

add() { # add N EXPECTED: the client may have to wait for a leader
	got=$(./counter ${file:+"$file"} add "$1" 2>out.client) || fail "add $1: $(cat out.client)"
	[ "$got" = "$2" ] || fail "add $1 gave $got, not $2"
}

leader() { # prints the leader's id, or 1 if there is none
	id=$(./oarlock status data/1/cluster.toml 2>/dev/null | awk '$4 == "leader" { print $1; exit }')
	echo "${id:-1}"
}

start 1 && start 2 && start 3
add 5 5
add 5 10
first=$(leader)
kill -9 "$(cat "pid.$first")"
add 5 15
add -1 14
echo "$language: server $first is killed, and the counter goes on"
start "$first"
other=$((first % 3 + 1))
add 1 15
# With the third server stopped, a command needs the restarted server. Its success shows that this server has caught up.
kill -9 "$(cat pid.$other)"
add 5 20
add 0 20
for id in 1 2 3; do
	[ "$id" = "$other" ] || kill -0 "$(cat pid.$id)" 2>/dev/null || fail "server $id has stopped"
done
echo "$language: it comes back and catches up"

timeout 120 ./oarlock backup "data/$first/cluster.toml" saved >out.backup 2>&1 || fail "oarlock backup"
case $language in
c | cpp) kill "$(cat "pid.$first")" && wait "$(cat "pid.$first")" || fail "SIGTERM has not closed the server" ;;
esac
kill -9 $(cat pid.*) 2>/dev/null
wait 2>/dev/null
rm -r data
case $language in
c | cpp)
	settings=settings.toml
	printf '[cluster]\nname = "restored"\n[start]\nfrom_backup = "saved"\n' >"$settings"
	start 1 && start 2 && start 3
	;;
*)
	file=cluster.toml
	./oarlock init "$file" --port "$port" --from-backup saved >out.new 2>&1 || fail "oarlock init --from-backup"
	start 1
	;;
esac
add 1 21
echo "$language: a new cluster begins with the backup"
