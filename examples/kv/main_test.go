package main

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

func TestDataPersistsBetweenRuns(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dir, port := t.TempDir(), exampletest.FreePorts(t, 3)
	var out bytes.Buffer
	require.NoError(t, run(ctx, &out, dir, port))
	require.NoError(t, run(ctx, &out, dir, port))
	require.Equal(t, `run 1: greeting is not there
run 1: server 1 has stopped
run 1: greeting is hello from run 1
run 2: greeting is hello from run 1
run 2: server 1 has stopped
run 2: greeting is hello from run 2
`, out.String())
}
