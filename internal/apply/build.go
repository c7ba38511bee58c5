package apply

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// ProcessBuild returns a hash of the code of this process: its executable and, on Linux, its libraries except the C and
// C++ runtimes. It is computed once. If a file cannot be read, the error says so and the hash is random, so that it
// matches no other process.
var ProcessBuild = sync.OnceValues(func() (uint64, error) {
	files, err := codeFiles()
	var build uint64
	for _, path := range files {
		sum, fileErr := hashCode(path)
		build, err = build+sum, errors.Join(err, fileErr) // Add the hashes, because the order of the files varies with load addresses.
	}
	if err != nil {
		return rand.Uint64() | 1, fmt.Errorf("cannot hash the code of this program: %w", err)
	}
	return max(build, 1), nil
})

// runtimeLibraries are the prefixes of libraries that the operating system supplies. They differ between hosts that run
// the same program.
var runtimeLibraries = []string{
	"ld-", "ld64.", "libc.", "libc-", "libm.", "libm-", "libdl", "librt.", "librt-", "libpthread", "libresolv", "libnss_", "libgcc_s",
	"libstdc++", "libc++",
}

// codeFiles returns the paths of the executable and of the libraries that ProcessBuild hashes.
func codeFiles() ([]string, error) {
	executable, err := os.Executable()
	mapped, mapsErr := os.ReadFile("/proc/self/maps")
	if mapsErr != nil { // only Linux lists a program's libraries
		return []string{executable}, err
	}
	files := []string{"/proc/self/exe"} // this path works even if an upgrade has replaced the file
	for line := range strings.Lines(string(mapped)) {
		attributes, path, _ := strings.Cut(strings.TrimSpace(line), "/")
		path = "/" + path
		name := filepath.Base(path)
		isRuntime := slices.ContainsFunc(runtimeLibraries, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
		if strings.Contains(attributes, "x") && strings.Contains(name, ".so") && path != executable && !isRuntime && !slices.Contains(files, path) {
			files = append(files, path)
		}
	}
	return files, nil
}

// hashCode hashes the instructions and constants of an ELF file, or the whole of any other file. The other sections of
// an ELF file contain build ids, source paths and symbols.
func hashCode(path string) (sum uint64, err error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	parts := codeSections(file)
	if len(parts) == 0 {
		parts = []io.Reader{file}
	}
	high, low := crc32.NewIEEE(), crc32.New(castagnoli) // processors compute both at several GB/s
	_, err = io.Copy(io.MultiWriter(high, low), io.MultiReader(parts...))
	return uint64(high.Sum32())<<32 | uint64(low.Sum32()), err
}

// codeSections returns the sections .text and .rodata of a 64-bit little-endian ELF file, or nil. It avoids package
// debug/elf, which would add decompressors and a DWARF reader to every program.
func codeSections(file io.ReaderAt) (parts []io.Reader) {
	const headerBytes, sectionBytes, namesBytesMax = 64, 64, 64 << 10
	read := func(offset, size uint64) []byte {
		b := make([]byte, size)
		if _, err := file.ReadAt(b, int64(offset&math.MaxInt64)); err != nil {
			return nil // The caller then reads the whole file, and reports the error if it recurs.
		}
		return b
	}
	le, header := binary.LittleEndian, read(0, headerBytes)
	if !bytes.HasPrefix(header, []byte("\x7fELF\x02\x01")) || le.Uint16(header[58:]) != sectionBytes {
		return nil
	}
	table, namesAt := read(le.Uint64(header[40:]), uint64(le.Uint16(header[60:]))*sectionBytes), int(le.Uint16(header[62:]))*sectionBytes
	if namesAt >= len(table) {
		return nil
	}
	names := read(le.Uint64(table[namesAt+24:]), min(le.Uint64(table[namesAt+32:]), namesBytesMax))
	for section := range slices.Chunk(table, sectionBytes) {
		name, _, _ := bytes.Cut(names[min(uint64(le.Uint32(section)), uint64(len(names))):], []byte{0})
		if string(name) == ".text" || string(name) == ".rodata" {
			parts = append(parts, io.NewSectionReader(file, int64(le.Uint64(section[24:])), int64(le.Uint64(section[32:]))))
		}
	}
	return parts
}
