package programs

// This program unpacks a file that is not a plain backup. It would notice if the error for such a file were wrapped.

import (
	"bytes"
	"compress/gzip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
)

func TestErrorForACompressedFileIsErrFormatItself(t *testing.T) {
	var packed bytes.Buffer
	require.NoError(t, gzip.NewWriter(&packed).Close())
	_, err := backup.NewReader(bytes.NewReader(packed.Bytes()))
	require.Same(t, backup.ErrFormat, err)
	_, err = backup.Check(bytes.NewReader(packed.Bytes()))
	require.Same(t, backup.ErrFormat, err)
}
