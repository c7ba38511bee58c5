#!/bin/sh
# Runs one randomized test with new seeds. With SEED, it runs once. docs/dev/testing.md describes the runs.
#
#   make long [RUNS=50] [FROM=n] [LONG=time]
#       tests the whole product with RUNS seeds, continues after a failure, and ends with a summary
#   make long RUN=name [LONG=5m]
#       runs another test in rounds until LONG is over, finishes the last round, and stops at the first failure
. scripts/toolchain.sh
RUN=${RUN:-world}

wrong() {
	printf '%s\n' "$1" >&2
	exit 2
}

# check prints and runs `go test`, which must not use an earlier result.
check() {
	echo "go test $*"
	"$GO" test -count=1 -timeout 0 "$@"
}

# simulate PACKAGE FEW MANY runs one round of a simulator. Only a round of MANY seeds checks the coverage of situations.
simulate() {
	if [ -n "$SEED" ]; then
		check "$1" -run TestNoSeedBreaksARule -v -sim.seed="$seed"
	else
		check "$1" -run TestNoSeedBreaksARule -v -sim.from="$seed" -sim.runs=$((left < 480 ? $2 : $3)) ||
			exit 1 # The test names the seed that failed.
	fi
}

# releases EXPRESSION runs the matching tests of generated Python programs.
releases() {
	"${MAKE:-make}" -s lib && OARLOCK_SEED=$seed TEST_JOBS=${TEST_JOBS:-2} sh scripts/python.sh -o faulthandler_timeout=0 \
		-k "(test_replicated_edits or test_generated_programs) and $1"
}

round() {
	case $RUN in
	sim) simulate ./sim/internal/engine 500 10000 ;;
	shards) simulate ./sim/internal/shardsim 100 1000 ;;
	torture)
		check ./persistentlog/pebblelog ./persistentlog/seglog -run TestRandomFaultsCauseNoSilentDataLoss -v -tortures=200 -seed="$seed" &&
			check ./internal/node -run 'SurvivePowerCuts|SurvivesAPowerCut' -powercuts=20 -powercuts.seed="$seed"
		;;
	random)
		export OARLOCK_SEED="$seed" RAPID_SEED="$seed"
		found=$(git grep -p -e 'testcluster\.Seed(' -e 'rapid\.Check(' -- '*_test.go' | grep '=func Test') || exit 1
		tests=$(echo "$found" | sed 's/.*=func //; s/(.*//' | paste -sd '|' -)
		# shellcheck disable=SC2046
		check $(echo "$found" | sed 's|[^/]*=.*||; s|^|./|' | sort -u) -run "$tests" && (cd hashicorp && check ./...)
		;;
	tables) OARLOCK_SEED=$seed check ./test/tables -run 'PlainMaps|EqualHashes|FailingDisk|DamagedRows|MovedRows' -histories=100 ;;
	edits) OARLOCK_SEED=$seed check ./test/edits -edits.series=6 -edits.rollouts=6 -edits.releases=100 -edits.tables=200 -edits.banks=60 ;;
	seals)
		for bounds in "3 0 2 3 " "3 0 3 2 " "2 1 2 3 doubt,operator" "3 0 1 2 doubt,damage,operator"; do
			# shellcheck disable=SC2086
			set -- $bounds
			check ./internal/seal -run Large -v -seal.full="$1" -seal.witnesses="$2" -seal.commands="$3" -seal.checks="$4" -seal.faults="$5" || exit 1
		done
		exit 0 # The search is complete, so another round would repeat it.
		;;
	python) releases "not a_known_bug" ;;
	python-bugs) releases a_known_bug ;;
	bindings)
		export OARLOCK_SEED="$seed"
		"${MAKE:-make}" -s lib && sh scripts/c.sh node.random kv.random waiting.waiters_and_feed && sh scripts/python.sh -m seeded &&
			sh scripts/parity.sh -run Random
		;;
	soak) OARLOCK_SEED=$seed check ./cmd/oarlock -run TestHistoryIsLinearizable -v -exec "sh '$PWD/scripts/alone.sh'" ;;
	race) check -race ./... || exit 1 ;;
	*) wrong "RUN must be world, bugs, sim, shards, torture, random, edits, seals, tables, python, python-bugs, bindings, soak, fuzz or race: \"$RUN\"" ;;
	esac
}

# positive NAME VALUE checks a variable that is empty or a number.
positive() {
	case $2 in
	0* | *[!0-9]*) wrong "$1 must be a positive number: \"$2\"" ;;
	esac
}

[ -z "$SEED" ] || [ -z "$LONG" ] || wrong "SEED repeats one run: leave out LONG or SEED"
[ -z "$SEED" ] || [ -z "$RUNS$FROM" ] || wrong "SEED repeats one run: leave out RUNS and FROM, or SEED"
[ "$RUN" = world ] || [ "$RUN" = seals ] || [ -z "$RUNS$FROM" ] || wrong "RUN=$RUN runs until LONG is over: leave out RUNS and FROM"
positive SEED "$SEED"
positive RUNS "$RUNS"
positive FROM "$FROM"
if [ -z "$SEED$LONG" ]; then
	if [ "$RUN" = world ]; then RUNS=${RUNS:-50}; else LONG=5m; fi
fi
seconds=0
if [ -n "$LONG" ]; then
	printf '%s\n' "$LONG" | grep -q -x -E '([1-9][0-9]{0,5}[hms])+' || wrong "LONG must be a time such as 90s, 5m or 1h30m: \"$LONG\""
	seconds=$(($(echo "$LONG" | sed 's/h/*3600+/g; s/m/*60+/g; s/s/+/g')0))
fi
export GO LONG SEED

case $RUN in
bugs | fuzz | race | seals) [ -z "$SEED" ] || wrong "RUN=$RUN has no seed: leave out SEED" ;;
esac
case $RUN in # These divide the time themselves.
world) exec env OARLOCK_RUNS="$RUNS" SEED="${SEED:-$FROM}" sh scripts/world.sh ;;
bugs) exec sh scripts/world.sh bugs ;;
fuzz) exec sh scripts/fuzz.sh "$seconds" ;;
esac

end=$(($(date +%s) + seconds))
left=$seconds
rounds=0
while [ "$rounds" -eq 0 ] || [ "$left" -gt 0 ]; do
	# Seeds that have passed before rarely find a bug. The factor keeps the seeds of two rounds apart.
	seed=${SEED:-$(($(od -An -N4 -tu4 /dev/urandom) * 100000 + 1))}
	round || {
		echo "To repeat this failure: make long RUN=$RUN SEED=$seed"
		exit 1
	}
	rounds=$((rounds + 1))
	left=$((end - $(date +%s)))
done
echo "RUN=$RUN passed; rounds: $rounds"
