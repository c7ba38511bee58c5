// Package s3test runs a real S3 server for tests.
package s3test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

// Start runs SeaweedFS on the loopback interface, with a bucket named "bucket", and returns the environment variables for
// its clients. It skips the test if SeaweedFS is not installed.
func Start(ctx context.Context, t *testing.T, secret string) map[string]string {
	weed, err := exec.LookPath("weed")
	if err != nil {
		t.Skip("this test needs SeaweedFS: `make test-s3` installs SeaweedFS and runs the test")
	}
	dir := t.TempDir()
	identities := fmt.Sprintf(`{"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": %q}],
		"actions": ["Admin", "Read", "Write", "List"]}]}`, secret)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "s3.json"), []byte(identities), 0o600))
	args := []string{
		"server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64",
		"-volume.max=64", "-volume.minFreeSpace=1MiB", "-s3", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0", "-s3.config=s3.json",
	}
	first := testcluster.Ports(t, 8)
	for i, name := range []string{"s3", "master", "volume", "filer"} {
		args = append(args, fmt.Sprintf("-%s.port=%d", name, first+2*i), fmt.Sprintf("-%s.port.grpc=%d", name, first+2*i+1))
	}
	var log bytes.Buffer
	server := exec.Command(weed, append(args, "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock")...)
	server.Dir, server.Env, server.Stdout, server.Stderr = dir, []string{"HOME=" + dir}, &log, &log
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill() // It may have exited.
		_ = server.Wait()
		if t.Failed() {
			t.Log(log.String()[max(log.Len()-4000, 0):])
		}
	})
	env := map[string]string{
		"AWS_ENDPOINT_URL": fmt.Sprint("http://127.0.0.1:", first), "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": secret,
	}
	client, err := minio.New(fmt.Sprint("127.0.0.1:", first), &minio.Options{Creds: credentials.NewStaticV4("test", secret, ""), Region: "us-east-1"})
	require.NoError(t, err)
	for created := false; ; time.Sleep(100 * time.Millisecond) {
		if !created {
			err = client.MakeBucket(ctx, "bucket", minio.MakeBucketOptions{})
			created = err == nil
		} else if _, err = client.PutObject(ctx, "bucket", "ready/ready", strings.NewReader("yes"), 3, minio.PutObjectOptions{}); err == nil {
			return env
		}
		require.NoError(t, ctx.Err(), "SeaweedFS does not start: %v", err)
	}
}
