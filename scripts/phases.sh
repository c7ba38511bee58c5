# To be sourced. `phase TITLE COMMAND...` runs a command quietly and prints one line with the time it took; its output is shown
# only when it fails, and stays in build/test/. A failure does not end the script: `finish` lists what failed and what was
# skipped, and exits.
#
# A command reports what it skips in lines "skipped: WHAT". If it fails, each line "repeat: ARGUMENTS" gives the arguments with
# which it repeats one failure. A script whose phases are no commands of their own sets `again` to the command that repeats it.
# Lines such as "slow: 12s TEST" name its slowest tests, and `finish` lists three for each phase.

logs=build/test
mkdir -p "$logs" || exit 1
began=$(date +%s)
phases=0
failed_phases=0
failures=
skips=
slowest=

duration() { # seconds, as people say them
	if [ "$1" -lt 60 ]; then
		printf '%ds' "$1"
	else
		printf '%dm %02ds' $(($1 / 60)) $(($1 % 60))
	fi
}

# timed LOG COMMAND... runs a command with its output in LOG, and writes the time that it took into LOG.time.
timed() {
	output=$1 since=$(date +%s)
	shift
	"$@" >"$output" 2>&1
	status=$?
	duration $(($(date +%s) - since)) >"$output.time"
	return "$status"
}

# outcome STATUS COMMAND ends the line of the phase whose output is in $log.
outcome() {
	skips=$(printf '%s\n' "$skips" && grep '^skipped: ' "$log")
	slowest=$(
		printf '%s\n' "$slowest"
		sed -n 's/^slow: //p' "$log" | sort -rn |
			awk -v phase="${title%%[:,]*}" 'NR <= 3 { time = $1; $1 = ""; printf "%8s %s (%s)\n", time, $0, phase }'
	)
	if [ "$1" = 0 ]; then
		printf 'ok    %8s\n' "$(cat "$log.time")"
		return
	fi
	printf 'FAILED %7s\n\n' "$(cat "$log.time")"
	# Omit the packages that passed. The log file has the full output.
	grep -v -e '^ok  	' -e '\[no test files\]$' -e '^skipped: ' -e '^slow: ' -e '^repeat: ' "$log" | tail -n 200 | cut -c 1-1000
	echo
	failed_phases=$((failed_phases + 1))
	failures=$(
		printf '%s\n  FAILED %s (output: %s). To repeat:\n' "$failures" "$title" "$log"
		awk -v command="    ${again:-$2}" 'sub(/^repeat:/, "") { print command $0; n++ } END { if (!n) print command }' "$log"
	)
	return 1
}

heading() { # heading TITLE
	phases=$((phases + 1))
	title=$1
	printf '  %-56s ' "$title"
}

phase() {
	heading "$1"
	shift
	log=$logs/$(printf '%s' "$title" | tr -cs 'a-zA-Z0-9' - | cut -c 1-32).log
	timed "$log" "$@"
	outcome $? "$*"
}

# A shell makes commands in the background ignore Ctrl-C. GNU env can undo that.
interruptible="env --default-signal=INT"
$interruptible true 2>/dev/null || interruptible=

# `begin NAME COMMAND...` starts a phase in the background. `await NAME TITLE` waits for the phase, and prints its
# result and the time that it ran.
begin() {
	name=$1
	shift
	# shellcheck disable=SC2086
	timed "$logs/$name.log" $interruptible "$@" &
	variable=$(echo "$name" | tr - _)
	eval "process_$variable=\$! command_$variable=\$*"
}

await() {
	heading "$2"
	log=$logs/$1.log
	variable=$(echo "$1" | tr - _)
	eval "process=\$process_$variable command=\$command_$variable"
	wait "$process"
	outcome $? "$command"
}

finish() {
	[ -z "$slowest" ] || printf '\n  the slowest tests of each phase:\n%s\n' "$(printf '%s\n' "$slowest" | sort -rn)"
	[ -z "$skips" ] || printf '%s\n' "$skips" | awk '!seen[$0]++' | sed 's/^s/  s/'
	took=$(duration $(($(date +%s) - began)))
	if [ "$failed_phases" -gt 0 ]; then
		printf '%s\n\n  %d of %d phases failed in %s\n' "$failures" "$failed_phases" "$phases" "$took"
		exit 1
	fi
	printf '\n  all %d phases passed in %s\n' "$phases" "$took"
	exit 0
}

# formatted fails with the names of files that gofmt would change.
formatted() {
	unformatted=$(git ls-files -z --cached --others --exclude-standard -- '*.go' | xargs -0 gofmt -l)
	[ -z "$unformatted" ] || {
		printf 'gofmt would change:\n%s\n' "$unformatted"
		return 1
	}
}
