# To be sourced. `phase TITLE COMMAND...` runs a command quietly and prints one line with the time it took; its output is shown
# only when it fails, and stays in build/test/. The first failure ends the script.

logs=build/test
mkdir -p "$logs" || exit 1
began=$(date +%s)
phases=0

duration() { # seconds, as people say them
	if [ "$1" -lt 60 ]; then
		printf '%ds' "$1"
	else
		printf '%dm %02ds' $(($1 / 60)) $(($1 % 60))
	fi
}

# outcome STATUS SECONDS COMMAND ends the line of the phase whose output is in $log.
outcome() {
	if [ "$1" = 0 ]; then
		printf 'ok    %8s\n' "$(duration "$2")"
		return
	fi
	printf 'FAILED %7s\n\n' "$(duration "$2")"
	# Omit the packages that passed. The log file has the full output.
	grep -v -e '^ok  	' -e '\[no test files\]$' "$log" | tail -n 200
	printf '\n%s\nThe whole output is in %s.\n' "failed: $3" "$log"
	wait # for phases in the background, which would disturb the next run
	exit 1
}

heading() { # heading TITLE
	phases=$((phases + 1))
	printf '  %-56s ' "$1"
	since=$(date +%s)
}

phase() {
	heading "$1"
	shift
	log=$logs/$(printf '%02d' "$phases").log
	"$@" >"$log" 2>&1
	status=$?
	outcome "$status" $(($(date +%s) - since)) "$*"
}

# A shell makes commands in the background ignore Ctrl-C. GNU env can undo that.
interruptible="env --default-signal=INT"
$interruptible true 2>/dev/null || interruptible=

# `begin NAME COMMAND...` starts a phase in the background. `await NAME TITLE` waits for the phase, and prints its
# result and the time spent waiting.
begin() {
	name=$1
	shift
	$interruptible "$@" >"$logs/$name.log" 2>&1 &
	eval "process_$name=\$! command_$name=\$*"
}

await() {
	heading "$2"
	log=$logs/$1.log
	eval "process=\$process_$1 command=\$command_$1"
	wait "$process"
	status=$?
	outcome "$status" $(($(date +%s) - since)) "$command"
}

finish() {
	printf '\n  all %d phases passed in %s\n' "$phases" "$(duration $(($(date +%s) - began)))"
}

# formatted fails with the names of files that gofmt would change.
formatted() {
	unformatted=$(git ls-files -z --cached --others --exclude-standard -- '*.go' | xargs -0 gofmt -l)
	[ -z "$unformatted" ] || {
		printf 'gofmt would change:\n%s\n' "$unformatted"
		return 1
	}
}
