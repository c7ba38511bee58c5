#!/bin/sh
# Installs what scripts/lib.sh has built below DESTDIR and PREFIX (default /usr/local): the command, the headers and the
# licences. LIBDIR (default PREFIX/lib) gets the shared library, the archive, the pkg-config file and the CMake package.
# The script needs no Go. It ends by printing any steps that the loader still needs. LDCONFIG is the ldconfig command.
cd "$(dirname "$0")/.." || exit 1
umask 022 # every user must be able to read the installed files
version=$(sed -n 's/^#define OAR_VERSION "\(.*\)"/\1/p' capi/internal.h)

for built in build/lib/liboarlock.so.1 build/lib/liboarlock.a build/lib/LICENSES build/bin/oarlock build/lib/complete; do
	[ -f "$built" ] || { echo "missing: $built. Run: make lib" >&2; exit 1; }
done
newer=$(find . -path ./build -prune -o -type f \( -name '*.go' ! -name '*_test.go' -o -path './capi/*.[ch]' \) \
	-newer build/lib/complete -print | head -n 1)
[ -z "$newer" ] || echo "warning: $newer changed after the build. To install it, run make lib and make install" >&2

absolute() { # absolute NAME VALUE: prints the value without a trailing slash
	case $2 in
	/*) printf '%s' "${2%/}" ;;
	*) echo "$1 is $2; it must begin with /" >&2; exit 1 ;;
	esac
}
prefix=$(absolute PREFIX "${PREFIX:-/usr/local}") || exit 1
libdir=$(absolute LIBDIR "${LIBDIR:-$prefix/lib}") || exit 1
to=${DESTDIR:-}$prefix
lib=${DESTDIR:-}$libdir

mkdir -p "$to/bin" "$to/include/oarlock" "$to/share/doc/oarlock" "$lib/pkgconfig" "$lib/cmake/oarlock" || exit 1
install -m 755 build/bin/oarlock "$to/bin/" || exit 1
install -m 644 bindings/c/include/oarlock.h bindings/cpp/include/oarlock.hpp "$to/include/" || exit 1
install -m 644 bindings/cpp/include/oarlock/*.hpp "$to/include/oarlock/" || exit 1
install -m 644 build/lib/LICENSES "$to/share/doc/oarlock/" || exit 1
install -m 755 build/lib/liboarlock.so.1 "$lib/" || exit 1
ln -sf liboarlock.so.1 "$lib/liboarlock.so" || exit 1
install -m 644 build/lib/liboarlock.a "$lib/" || exit 1

# If LIBDIR is below PREFIX, the pkg-config and CMake files use relative paths, so that the tree can be moved.
case $libdir in
"$prefix"/*)
	inside=${libdir#"$prefix"}
	pkg_libdir="\${prefix}$inside"
	cmake_prefix="\${CMAKE_CURRENT_LIST_DIR}/../..$(printf '%s' "$inside" | sed 's|/[^/]*|/..|g')"
	;;
*)
	pkg_libdir=$libdir
	cmake_prefix=$prefix
	;;
esac

cat >"$lib/pkgconfig/oarlock.pc" <<END || exit 1
prefix=$prefix
includedir=\${prefix}/include
libdir=$pkg_libdir

Name: oarlock
Description: A replicated log that applications plug into
Version: $version
Cflags: -I\${includedir}
Libs: -L\${libdir} -loarlock
Libs.private: -lpthread -lm -ldl -lresolv
END

cat >"$lib/cmake/oarlock/oarlockConfig.cmake" <<END || exit 1
# oarlock::oarlock is the shared library, oarlock::static the archive.
get_filename_component(_oarlock_libdir "\${CMAKE_CURRENT_LIST_DIR}/../.." ABSOLUTE)
get_filename_component(_oarlock_prefix "$cmake_prefix" ABSOLUTE)
if(NOT EXISTS "\${_oarlock_prefix}/include/oarlock.h") # this file was found through a link, such as /lib for /usr/lib
  set(_oarlock_prefix "$prefix")
endif()
END
cat >>"$lib/cmake/oarlock/oarlockConfig.cmake" <<'END' || exit 1
find_package(Threads REQUIRED)
if(NOT TARGET oarlock::oarlock)
  add_library(oarlock::oarlock SHARED IMPORTED)
  set_target_properties(oarlock::oarlock PROPERTIES
    IMPORTED_LOCATION "${_oarlock_libdir}/liboarlock.so.1"
    IMPORTED_SONAME "liboarlock.so.1"
    INTERFACE_INCLUDE_DIRECTORIES "${_oarlock_prefix}/include")
  add_library(oarlock::static STATIC IMPORTED)
  set_target_properties(oarlock::static PROPERTIES
    IMPORTED_LOCATION "${_oarlock_libdir}/liboarlock.a"
    INTERFACE_INCLUDE_DIRECTORIES "${_oarlock_prefix}/include"
    INTERFACE_LINK_LIBRARIES "Threads::Threads;m;resolv;${CMAKE_DL_LIBS}")
endif()
unset(_oarlock_prefix)
unset(_oarlock_libdir)
END

# A later version can run programs that were built for an earlier one. CMake passes EXACT and version ranges in the
# variables below.
# CMake knows only numeric versions, so a suffix such as -dev is dropped.
cat >"$lib/cmake/oarlock/oarlockConfigVersion.cmake" <<END || exit 1
set(PACKAGE_VERSION "${version%%-*}")
END
cat >>"$lib/cmake/oarlock/oarlockConfigVersion.cmake" <<'END' || exit 1
set(PACKAGE_VERSION_COMPATIBLE TRUE)
if(PACKAGE_FIND_VERSION VERSION_GREATER PACKAGE_VERSION)
  set(PACKAGE_VERSION_COMPATIBLE FALSE)
elseif(PACKAGE_FIND_VERSION VERSION_EQUAL PACKAGE_VERSION)
  set(PACKAGE_VERSION_EXACT TRUE)
endif()
if(PACKAGE_FIND_VERSION_RANGE)
  if(PACKAGE_VERSION VERSION_GREATER PACKAGE_FIND_VERSION_MAX OR
     (PACKAGE_FIND_VERSION_RANGE_MAX STREQUAL "EXCLUDE" AND PACKAGE_VERSION VERSION_EQUAL PACKAGE_FIND_VERSION_MAX))
    set(PACKAGE_VERSION_COMPATIBLE FALSE)
  endif()
endif()
if(CMAKE_SIZEOF_VOID_P AND NOT CMAKE_SIZEOF_VOID_P EQUAL 8)
  set(PACKAGE_VERSION "${PACKAGE_VERSION} (64 bit)")
  set(PACKAGE_VERSION_UNSUITABLE TRUE)
endif()
END
printf 'installed oarlock %s: %s, %s\n' "$version" "$to/bin/oarlock" "$lib/liboarlock.so.1"

# Find out whether the loader searches LIBDIR. ldconfig prints each searched folder, followed by a colon.
PATH=$PATH:/usr/sbin:/sbin
ldconfig=${LDCONFIG:-ldconfig}
real() { (cd "$1" 2>/dev/null && pwd -P); }
searched() {
	"$ldconfig" -N -X -v 2>/dev/null | sed -n 's|^\(/[^:]*\):.*|\1|p' | while read -r folder; do real "$folder"; done |
		grep -qxF "$(real "$libdir")"
}
if [ -n "${DESTDIR:-}" ]; then
	echo "When the files are in their place, run: ldconfig"
elif ! searched; then
	cat <<END
The loader does not search $libdir. Tell it once:
  echo $libdir | sudo tee /etc/ld.so.conf.d/oarlock.conf && sudo ldconfig
or link each program with: -Wl,-rpath,$libdir
For pkg-config, set: PKG_CONFIG_PATH=$libdir/pkgconfig
END
elif ! "$ldconfig" 2>/dev/null; then
	echo "The loader must learn of the library. Run: sudo ldconfig"
fi
