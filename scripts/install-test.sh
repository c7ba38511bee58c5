#!/bin/sh
# Installs into temporary folders without Go, and builds a program against the installation with pkg-config, with CMake
# and with the archive. Also checks the command and the advice about the loader. If a tool is missing, its check is
# skipped with a note.
cd "$(dirname "$0")/.." || exit 1
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

# This fake go command records that it was called.
mkdir "$work/tools" || exit 1
printf '#!/bin/sh\necho "$@" >>"%s/go-was-called"\nexit 1\n' "$work" >"$work/tools/go"
chmod +x "$work/tools/go"
make_install() { # make_install NAME=VALUE...
	env -u MAKEFLAGS -u MAKELEVEL -u GO PATH="$work/tools:$PATH" make install "$@" || exit 1
	[ ! -e "$work/go-was-called" ] || { echo "make install runs Go: $(cat "$work/go-was-called")"; exit 1; }
}
has() { # has TEXT PART
	case $1 in *"$2"*) ;; *) printf 'this does not say "%s":\n%s\n' "$2" "$1"; exit 1 ;; esac
}

said=$(make_install DESTDIR="$work/root" PREFIX=/opt/oarlock) || { echo "$said"; exit 1; }
has "$said" "run: ldconfig"
root=$work/root/opt/oarlock
[ "$("$root/bin/oarlock" --version | grep -c .)" -gt 0 ] || { echo "the command does not run"; exit 1; }
for text in "oarlock: LICENSE" "Go: LICENSE" "pebble/v2"; do
	grep -q "^======== .*$text" "$root/share/doc/oarlock/LICENSES" || { echo "LICENSES has no text of $text"; exit 1; }
done
echo "without Go, with the command: ok"

# A warning names a source that is newer than the build.
clone=$work/clone
mkdir -p "$clone/scripts" "$clone/build/lib" || exit 1
cp -R capi "$clone/" && cp scripts/install.sh "$clone/scripts/" && ln -s "$PWD/bindings" "$clone/" || exit 1
ln -s "$PWD/build/bin" "$clone/build/" && ln -s "$PWD"/build/lib/[Ll]* "$clone/build/lib/" || exit 1
warns() { DESTDIR="$work/again" PREFIX=/usr sh "$clone/scripts/install.sh" 2>&1 >/dev/null; }
touch -d "1 hour ago" "$clone/build/lib/complete" || exit 1
has "$(warns)" "changed after the build"
touch "$clone/build/lib/complete" || exit 1
[ -z "$(warns)" ] || { echo "a build of now is called old: $(warns)"; exit 1; }
echo "newer sources: ok"

# Install with a different LIBDIR: first one that the loader does not search, then one that a fake ldconfig lists.
elsewhere() { make_install PREFIX="$work/usr" LIBDIR="$work/usr/lib/some-linux"; }
said=$(elsewhere) || { echo "$said"; exit 1; }
has "$said" "-Wl,-rpath,$work/usr/lib/some-linux"
has "$said" "sudo tee /etc/ld.so.conf.d/oarlock.conf"
[ -e "$work/usr/lib/some-linux/liboarlock.so" ] || { echo "LIBDIR has no effect"; exit 1; }
[ ! -e "$work/usr/lib/liboarlock.so" ] || { echo "the library is not only in LIBDIR"; exit 1; }
cat >"$work/tools/ldconfig" <<END
#!/bin/sh
[ \$# -gt 0 ] && exec echo "$work/usr/lib/some-linux: (from $work/conf:1)"
touch "$work/cache-was-made"
END
chmod +x "$work/tools/ldconfig"
said=$(export LDCONFIG="$work/tools/ldconfig" && elsewhere) || { echo "$said"; exit 1; }
[ -e "$work/cache-was-made" ] || { echo "ldconfig was not run:"; echo "$said"; exit 1; }
echo "LIBDIR, loader: ok"

cat >"$work/version.c" <<'END'
#include <oarlock.h>
#include <stdio.h>
int main(void) {
    oar_config *config;
    if (OAR_CHECK_ABI() != OAR_OK || oar_config_new(&config) != OAR_OK || oar_config_free(config) != OAR_OK) return 1;
    return printf("%s\n", oar_version()) < 0;
}
END

version=$(sed -n 's/^Version: //p' "$root/lib/pkgconfig/oarlock.pc")
runs() { # runs HOW PROGRAM
	said=$("$2") || { echo "$1: the program failed"; exit 1; }
	[ "$said" = "$version" ] || { echo "$1: the program says $said, not $version"; exit 1; }
	echo "$1: ok"
}

if command -v pkg-config >/dev/null 2>&1; then
	libs=$(PKG_CONFIG_PATH=$work/usr/lib/some-linux/pkgconfig pkg-config --libs oarlock) || exit 1
	has "$libs" "-L$work/usr/lib/some-linux"
	# shellcheck disable=SC2046
	PKG_CONFIG_PATH=$root/lib/pkgconfig PKG_CONFIG_SYSROOT_DIR=$work/root sh -c \
		'gcc "$1/version.c" $(pkg-config --cflags --libs oarlock) -Wl,-rpath,"$2/lib" -o "$1/by-pkg-config"' sh "$work" "$root" || exit 1
	runs pkg-config "$work/by-pkg-config"
	printf '#include <oarlock.hpp>\n#include <cstdio>\nint main() { return oarlock::Config().toml().empty() || std::puts(oar_version()) < 0; }\n' >"$work/version.cpp"
	if command -v g++ >/dev/null 2>&1; then
		PKG_CONFIG_PATH=$root/lib/pkgconfig PKG_CONFIG_SYSROOT_DIR=$work/root sh -c \
			'g++ -std=c++17 "$1/version.cpp" $(pkg-config --cflags --libs oarlock) -Wl,-rpath,"$2/lib" -o "$1/by-g++"' sh "$work" "$root" || exit 1
		runs "C++" "$work/by-g++"
	fi
else
	echo "pkg-config: skipped, it is not on this machine (Debian: apt install pkg-config)"
fi

if command -v cmake >/dev/null 2>&1; then
	cat >"$work/CMakeLists.txt" <<'END'
cmake_minimum_required(VERSION 3.10)
project(version C)
find_package(oarlock 0.1 REQUIRED)
add_executable(by-cmake version.c)
target_link_libraries(by-cmake oarlock::oarlock)
add_executable(by-cmake-static version.c)
target_link_libraries(by-cmake-static oarlock::static)
END
	cmake -S "$work" -B "$work/build" -DCMAKE_PREFIX_PATH="$root" >"$work/log" 2>&1 && cmake --build "$work/build" >>"$work/log" 2>&1 || { cat "$work/log"; exit 1; }
	runs cmake "$work/build/by-cmake"
	runs "cmake, static" "$work/build/by-cmake-static"

	# Check which requested versions find_package accepts.
	finds() { # finds yes|no PREFIX VERSION...
		expected=$1 where=$2
		shift 2
		printf 'find_package(oarlock %s CONFIG QUIET)\nmessage("found: ${oarlock_FOUND}")\n' "$*" >"$work/find.cmake"
		printf 'cmake_minimum_required(VERSION 3.19)\nproject(find C)\ninclude(../find.cmake)\n' >"$work/find/CMakeLists.txt"
		answer=$(cmake -S "$work/find" -B "$work/find/build" -DCMAKE_PREFIX_PATH="$where" 2>&1 | sed -n 's/^found: //p')
		case $expected$answer in
		yes1 | no0) ;;
		*) echo "find_package(oarlock $*): found is '$answer', and it should be $expected"; exit 1 ;;
		esac
		rm -f "$work/find/build/CMakeCache.txt"
	}
	mkdir "$work/find"
	finds yes "$root" "${version%%-*}" EXACT
	finds no "$root" 0.0.1 EXACT
	finds no "$root" 99
	finds yes "$root" "0.0.1...99"
	finds no "$root" "0.0.1...0.0.2"
	finds no "$root" "0.0.1...<${version%%-*}"
	echo "cmake, versions: ok"
else
	echo "cmake: skipped, it is not on this machine (Debian: apt install cmake)"
fi

gcc -I"$root/include" "$work/version.c" "$root/lib/liboarlock.a" -lpthread -lm -ldl -lresolv -o "$work/by-archive" || exit 1
runs archive "$work/by-archive"
