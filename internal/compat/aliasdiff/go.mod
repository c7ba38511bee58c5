// This is a separate module, because it needs the same version of golang.org/x/tools as the apidiff in
// scripts/compatible.sh. An older one cannot read apidiff's files.
module github.com/oarlock/oarlock/internal/compat/aliasdiff

go 1.26.0

require golang.org/x/tools v0.54.0
