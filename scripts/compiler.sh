# shellcheck shell=sh
# Sets what makes the compilers faster, for the library, the demos and the tests. They share compiled packages only if they
# have the same settings. Read this script with `.` in the root of the module.

# No command, query or snapshot spends its time in the packages below these import paths. So they are compiled without
# inlining, which takes about a third less time.
rarely_run="net/http html text go mime database expvar encoding/xml golang.org/x/net golang.org/x/text vendor/golang.org/x/net
	vendor/golang.org/x/text google.golang.org github.com/gogo github.com/prometheus github.com/getsentry github.com/google/pprof
	github.com/cockroachdb/errors github.com/cockroachdb/redact github.com/minio/minio-go github.com/tinylib github.com/go-ini
	github.com/spf13 github.com/pelletier go.yaml.in"

# without_inlining PATH... makes the packages below these import paths compile faster, and run slower.
without_inlining() {
	for import_path; do
		GOFLAGS="$GOFLAGS '-gcflags=$import_path/...=-dwarf=false -l'"
	done
}

# The linker would drop the debug information, also that of the C code.
GOFLAGS="$("${GO:-go}" env GOFLAGS) -gcflags=all=-dwarf=false"
export GOFLAGS CGO_CFLAGS="${CGO_CFLAGS:--O2}"
# shellcheck disable=SC2086
without_inlining $rarely_run
