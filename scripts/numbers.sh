#!/bin/sh
# Validates the settings of a make target before anything is built, and reports an invalid setting in one line.
#
#   numbers.sh [most=N] [RUNS=…] [FROM=…] [SEED=…] [LONG=…] [SHARDS=…] [alone=NAMES]
#
# most is the largest valid RUNS. alone names settings that conflict with SEED. RUNS must come before FROM.
most=1000000000
runs=1
largest=18446744073709551615 # 2^64-1, which is too large for shell arithmetic

wrong() {
	printf '%s\n' "$1" >&2
	exit 2
}

# number succeeds if its argument is a number from 1 to 2^64-1.
number() {
	case $1 in
	'' | 0* | *[!0-9]*) return 1 ;;
	esac
	[ ${#1} -lt 20 ] || { [ ${#1} -eq 20 ] && [ "$(printf '%s\n%s\n' "$1" "$largest" | LC_ALL=C sort | tail -n 1)" = "$largest" ]; }
}

# last_seed_fits succeeds if $1 + $2 - 1 is at most 2^64-1. $2 must be small.
last_seed_fits() {
	[ ${#1} -eq 20 ] || return 0
	head=${1%??????????}
	tail=${1#"$head"}
	[ "$head" -lt 1844674407 ] || [ $((1$tail - 10000000000 + $2 - 1)) -le 3709551615 ]
}

for setting; do
	name=${setting%%=*}
	value=${setting#*=}
	case $name in
	most) most=$value ;;
	alone) wrong "SEED runs one seed alone: leave out $value, or SEED" ;;
	SEED | FROM) number "$value" || wrong "$name must be a number from 1 to 2^64-1: \"$value\"" ;;
	RUNS)
		number "$value" && [ ${#value} -le ${#most} ] && [ "$value" -le "$most" ] || wrong "RUNS must be a number from 1 to $most: \"$value\""
		runs=$value
		;;
	SHARDS) number "$value" && [ ${#value} -le 5 ] && [ "$value" -le 16384 ] || wrong "SHARDS must be a number from 1 to 16384: \"$value\"" ;;
	LONG)
		printf '%s\n' "$value" | grep -q -E '^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$' && printf '%s\n' "$value" | grep -q '[1-9]' ||
			wrong "LONG must be a time such as 90s, 5m or 1h30m: \"$value\""
		;;
	*) wrong "numbers.sh: $name is no setting" ;;
	esac
	[ "$name" != FROM ] || last_seed_fits "$value" "$runs" ||
		wrong "FROM must leave room for RUNS=$runs seeds below 2^64: \"$value\""
done
