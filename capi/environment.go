package main

// #include <stdlib.h>
import "C"

import (
	"unsafe"

	"github.com/oarlock/oarlock/internal/secret"
)

// A host often loads its secret into the environment after it has loaded the library, as with Python's dotenv.
func init() {
	secret.Getenv = func(name string) string {
		text := C.CString(name)
		defer C.free(unsafe.Pointer(text))
		return C.GoString(C.getenv(text))
	}
}
