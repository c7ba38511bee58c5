# shellcheck shell=sh
# To be sourced, in the top folder.

# provide NAME VERSION puts a program from conda-forge on the PATH. Without micromamba, an installed version will do.
provide() {
	prefix=$PWD/build/$1-$2
	if [ ! -x "$prefix/bin/$1" ] && command -v micromamba >/dev/null 2>&1; then
		rm -rf "$prefix"
		micromamba create -q -y -p "$prefix" -c conda-forge "$1=$2" || return 1
	fi
	PATH=$prefix/bin:$PATH
	command -v "$1" >/dev/null 2>&1 && return
	echo "missing: $1. Install it, or install micromamba, which fetches version $2" >&2
	return 1
}
