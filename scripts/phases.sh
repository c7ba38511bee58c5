# To be sourced. `phase TITLE COMMAND...` runs a command quietly and prints one line with the time it took; its output is shown
# only when it fails, and stays in build/test/. A failure does not end the script: `finish` lists what failed and what was
# skipped, and exits.
#
# A command reports what it skips in lines "skipped: WHAT". If it fails, each line "repeat: ARGUMENTS" gives the arguments with
# which it repeats one failure. A script whose phases are no commands of their own sets `again` to the command that repeats it.
# Lines such as "slow: 12s TEST" name its slowest tests, and lines such as "cost: 12s PACKAGE" what takes the most processor
# time. `finish` lists three tests for each phase, and the ten dearest packages.

logs=build/test
mkdir -p "$logs" || exit 1
began=$(date +%s)
phases=0
failed_phases=0
failures=
skips=
slowest=
dearest=
processor_seconds=0

duration() { # seconds, as people say them
	if [ "$1" -lt 60 ]; then
		printf '%ds' "$1"
	else
		printf '%dm %02ds' $(($1 / 60)) $(($1 % 60))
	fi
}

# timed LOG COMMAND... runs a command with its output in LOG. It writes the time that the command took into LOG.time, and its
# processor time into LOG.times.
timed() (
	output=$1 since=$(date +%s)
	shift
	"$@" >"$output" 2>&1
	status=$?
	duration $(($(date +%s) - since)) >"$output.time"
	times >"$output.times"
	return "$status"
)

# ranked KIND COUNT prints the highest lines of that kind in $log, with the name of the phase.
ranked() {
	sed -n "s/^$1: //p" "$log" | sort -rn |
		awk -v count="$2" -v phase="${title%%[:,]*}" 'NR <= count { time = $1; $1 = ""; printf "%8s %s (%s)\n", time, $0, phase }'
}

# outcome STATUS COMMAND ends the line of the phase whose output is in $log.
outcome() {
	skips=$(printf '%s\n' "$skips" && grep '^skipped: ' "$log")
	slowest=$(printf '%s\n' "$slowest" && ranked slow 3)
	dearest=$(printf '%s\n' "$dearest" && ranked cost 10)
	used=$(awk -F '[ms ]+' '{ sum += 60 * ($1 + $3) + $2 + $4 } END { printf "%d", sum }' "$log.times")
	processor_seconds=$((processor_seconds + used))
	if [ "$1" = 0 ]; then
		printf 'ok    %8s  (processor %s)\n' "$(cat "$log.time")" "$(duration "$used")"
		return
	fi
	printf 'FAILED %7s\n\n' "$(cat "$log.time")"
	# Omit the packages that passed. The log file has the full output.
	grep -v -e '^ok  	' -e '\[no test files\]$' -e '^skipped: ' -e '^slow: ' -e '^cost: ' -e '^repeat: ' "$log" | tail -n 200 | cut -c 1-1000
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
	[ -z "$dearest" ] || printf '\n  the most processor time:\n%s\n' "$(printf '%s\n' "$dearest" | sort -rn | head -n 10)"
	[ -z "$skips" ] || printf '%s\n' "$skips" | awk '!seen[$0]++' | sed 's/^s/  s/'
	took=$(duration $(($(date +%s) - began)))
	if [ "$failed_phases" -gt 0 ]; then
		printf '%s\n\n  %d of %d phases failed in %s\n' "$failures" "$failed_phases" "$phases" "$took"
		exit 1
	fi
	printf '\n  all %d phases passed in %s (processor %s)\n' "$phases" "$took" "$(duration "$processor_seconds")"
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
