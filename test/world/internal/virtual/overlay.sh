# shellcheck shell=sh
# Writes the file for `go build -overlay` that package virtual needs. Read this script with `.` in the root of the module.
# It sets `overlay` to the path of that file, and GO to the go command that must be used with it.
#
# The overlay makes Go's runtime repeatable, and lets package virtual answer the calls for sockets, names, signals, the
# wall clock and changes of files (design/testing.md#whole-product). No program that oarlock ships is built with it.
. scripts/overlay.sh
overlay=$PWD/build/virtual/overlay.json
(
	out=$PWD/build/virtual
	mkdir -p "$out" || exit 1
	# BUG_OVERLAY names an overlay of package sim/mutants, whose files are added.
	files=${BUG_OVERLAY:+$(sed 's/^{"Replace":{//; s/}}$//' "$BUG_OVERLAY")}

	# add FILE puts its input in the place of a file of the standard library.
	add() {
		copy=$out/$(echo "$1" | tr / _).txt
		cat >"$copy.$$" && mv "$copy.$$" "$copy" || exit 1 # Other builds may be reading the file.
		files="$files${files:+, }\"$goroot/src/$1\": \"$copy\""
	}

	# change FILE LINES SCRIPT edits a file with sed, and checks that so many lines have changed.
	change() {
		sed -E "$3" "$goroot/src/$1" >"$out/changed.$$" || exit 1
		if [ "$(diff "$goroot/src/$1" "$out/changed.$$" | grep -c '^>')" -ne "$2" ]; then
			echo "$1 has changed in $("$GO" version): build with the version in go.mod, or adapt test/world/internal/virtual/overlay.sh" >&2
			exit 1
		fi
		add "$1" <"$out/changed.$$"
		rm "$out/changed.$$"
	}

	# hook PACKAGE NAME TYPE [IMPORT] declares a variable that package virtual sets.
	hook() {
		add "$1/$2.go" <<-GO
			package ${1##*/}
			import (_ "unsafe"; $4)
			//go:linkname $2
			var $2 $3
		GO
	}

	# Every random choice comes from the seed, and no goroutine is preempted by real time.
	add runtime/virtual.go <test/world/internal/virtual/testdata/runtime.go
	change runtime/rand.go 2 's/^\tglobalRand.state.Init\(\*seed\)/clear(seed[:]); &/
s/^func rand\(\) uint64 \{/& if getg().bubble != nil { return virtualRand() }/'
	change runtime/proc.go 3 's/^func retake\(now int64\) uint32 \{/& if virtual.started { return 0 }/
s/^\tif (pp.schedtick%61 == 0 && !sched.runq.empty\(\))/if !virtual.started \&\& \1/
s/^\t\tnewg.bubble = callergp.bubble/&; newg.process = callergp.process/'
	change internal/sync/mutex.go 1 's/starvationThresholdNs = 1e6/starvationThresholdNs = 1e18/'

	# A select visits its channels in the order of their creation, not of their addresses. Each timer among them then draws
	# the number that orders it among timers with the same time.
	change runtime/chan.go 2 's/^\tbubble +\*synctestBubble/&; serial uintptr/
s/^\tc.elemtype = elem/&; c.serial = atomic.Xadduintptr(\&virtual.channels, 1)/'
	change runtime/select.go 2 's/j := cheaprandn\(/j := virtualRandn(/
s/^\treturn uintptr\(unsafe.Pointer\(c\)\)/return c.serial/'

	# A context cancels its children in the order of their creation. The order of its map depends on their addresses.
	change context/context.go 5 's/^\t"errors"$/&; "maps"; "slices"/
s/^\tchildren map\[canceler\]struct\{\}/children map[canceler]int; created int/
s/make\(map\[canceler\]struct\{\}\)/make(map[canceler]int)/
s/p.children\[child\] = struct\{\}\{\}/p.created++; p.children[child] = p.created/
s/for child := range c.children/for _, child := range slices.SortedFunc(maps.Keys(c.children), func(a, b canceler) int { return c.children[a] - c.children[b] })/'

	# Goroutines and timers belong to a process, which has its own wall clock and can be paused.
	change runtime/runtime2.go 1 's/^\tvalgrindStackID uintptr/&; process *virtualProcess/'
	change runtime/time.go 6 's/t.rand = cheaprand\(\)/t.rand = virtualRandn(1<<32 - 1)/
s/^\t\treturn sec, nsec, 0$/return virtualNow(bubble.now)/
s/^\tisFake bool .*/isFake bool; process *virtualProcess/
s/^\tt.trace\("modify"\)/&; if t.isFake { t.process = getg().process }/
/^func \(ts \*timers\) run\(/,/^}/s/^\tt.unlockAndRun\(now, bubble\)/if virtualPostpone(t, now) { goto Redo }; &/
s/^\tf\(arg, seq, delay\)$/getg().process = t.process; &; getg().process = nil/'

	hook net virtualDial 'func(context.Context, string, string) (Conn, error)' '"context"'
	hook net virtualListen 'func(string, string) (Listener, error)'
	change net/dial.go 2 's/^func \(d \*Dialer\) DialContext\(.*/& if virtualDial != nil { ctx, cancel := d.dialCtx(ctx); defer cancel(); return virtualDial(ctx, network, address) }/
s/^func \(lc \*ListenConfig\) Listen\(.*/& if virtualListen != nil { return virtualListen(network, address) }/'
	hook net virtualLookup 'func(context.Context, string) ([]IPAddr, error)' '"context"'
	change net/lookup.go 2 's/^func \(r \*Resolver\) lookupIPAddr\(.*/& if virtualLookup != nil { return virtualLookup(ctx, host) }/
s/^func \(r \*Resolver\) LookupHost\(.*/& if virtualLookup != nil { ips, err := virtualLookup(ctx, host); for _, ip := range ips { addrs = append(addrs, ip.String()) }; return addrs, err }/'

	hook os/signal virtualNotify 'func(chan<- os.Signal, []os.Signal)' '"os"'
	# A process inherits no ignored signal. Otherwise a seed would give another run under nohup.
	change os/signal/signal.go 3 's/^func Ignored\(.*/& if virtualNotify != nil { return false }/
s/^func Notify\(.*/& if virtualNotify != nil { virtualNotify(c, sig); return }/
s/^func Stop\(.*/& if virtualNotify != nil { virtualNotify(c, nil); return }/'

	# Libraries make these calls without package os. They have no pointers, so the hook may grow the stack.
	hook syscall virtualCall 'func(trap, fd, mode, size uintptr) (Errno, bool)'
	change syscall/syscall_linux.go 2 's/^func Syscall\(.*/& if virtualCall != nil \&\& (trap == SYS_FSYNC || trap == SYS_FDATASYNC) { if e, done := virtualCall(trap, a1, 0, 0); done { return 0, 0, e } }/
s/^func Syscall6\(.*/& if virtualCall != nil \&\& trap == SYS_FALLOCATE { if e, done := virtualCall(trap, a1, a2, a3+a4); done { return 0, 0, e } }/'

	# before FUNCTION RESULTS ARGUMENTS prints a command for sed that calls the hook first in a function of package os.
	before() { printf 's/^func %s\\(.*/& if virtualFile != nil { if e := virtualFile(%s); e != nil { return %se } }/\n' "$1" "$3" "$2"; }
	hook os virtualFile 'func(op, path string, f *File, offset, n int64) error'
	change os/file.go 1 "$(before Mkdir '' '"mkdir", name, nil, 0, 0')"
	change os/path.go 1 "$(before RemoveAll '' '"remove", path, nil, 0, 0')"
	change os/file_posix.go 3 "$(
		before '\(f \*File\) write' '0, ' '"write", f.name, f, -1, int64(len(b))'
		before '\(f \*File\) pwrite' '0, ' '"write", f.name, f, off, int64(len(b))'
		before '\(f \*File\) Truncate' '' '"truncate", f.name, f, size, 0'
	)"
	change os/file_unix.go 5 "$(
		before openFileNolog 'nil, ' '"open", name, nil, 0, int64(flag)'
		before rename '' '"rename", newname, nil, 0, 0'
		before Link '' '"link", newname, nil, 0, 0'
		before Remove '' '"remove", name, nil, 0, 0'
		before Truncate '' '"truncate", name, nil, size, 0'
	)"
	change os/root_unix.go 1 "$(before rootOpenFileNolog 'nil, ' '"open", joinPath(root.Name(), name), nil, 0, int64(flag)')"
	change os/root_openat.go 4 "$(
		before rootMkdir '' '"mkdir", joinPath(r.Name(), name), nil, 0, 0'
		before rootRemove '' '"remove", joinPath(r.Name(), name), nil, 0, 0'
		before rootRemoveAll '' '"remove", joinPath(r.Name(), name), nil, 0, 0'
		before rootRename '' '"rename", joinPath(r.Name(), newname), nil, 0, 0'
	)"
	change os/zero_copy_linux.go 2 's/^func \(f \*File\) (writeTo|readFrom)\(.*/& if virtualFile != nil { return 0, false, nil }/'

	printf '{"Replace": {%s}}\n' "$files" >"$overlay.$$" && mv "$overlay.$$" "$overlay"
) || exit 1
