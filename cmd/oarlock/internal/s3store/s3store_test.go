package s3store

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/s3store/s3test"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const testSecret = "not-for-any-message"

// environment replaces the process's variables, so that a test never uses a developer's own account or server.
type environment map[string]string

func (e environment) get(name string) string { return e[name] }

func (e environment) with(name, value string) environment {
	changed := maps.Clone(e)
	changed[name] = value
	return changed
}

func TestOpenNeedsAServerAndCredentialsAndQuotesNoSecret(t *testing.T) {
	home := t.TempDir()
	file := filepath.Join(home, "credentials")
	env := environment{"HOME": home, "AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_SHARED_CREDENTIALS_FILE": file}
	refused := func(env environment, want string) {
		t.Helper()
		_, err := Open("s3://bucket/prefix", env.get)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), testSecret)
	}
	refused(env, "no credentials for S3")
	refused(env.with("AWS_SECRET_ACCESS_KEY", testSecret), "set both")
	refused(env.with("AWS_ENDPOINT_URL", ""), "the S3 server is unknown")
	refused(env.with("AWS_ENDPOINT_URL", "http://me:"+testSecret+"@127.0.0.1:1"), "must have the form")
	require.NoError(t, os.WriteFile(file, []byte("[default]\n"+testSecret+"\n"), 0o600))
	refused(env, "has no usable keys")
	require.NoError(t, os.WriteFile(file, []byte("[ops]\naws_access_key_id = me\naws_secret_access_key = "+testSecret+"\n"), 0o600))
	refused(env, `for the profile "default"`)
	store, err := Open("s3://bucket/prefix/", env.with("AWS_PROFILE", "ops").get)
	require.NoError(t, err)
	require.Equal(t, "s3://bucket/prefix", store.String())
}

func open(t *testing.T, location string, env environment) *store {
	s, err := Open(location, env.get)
	require.NoError(t, err)
	return s.(*store)
}

func TestBucketOfARealServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	env := environment(s3test.Start(ctx, t, testSecret))
	uploads := func(s *store) int {
		page, err := s.client.ListMultipartUploads(ctx, s.bucket, s.prefix, "", "", "", 1000)
		require.NoError(t, err)
		return len(page.Uploads)
	}

	t.Run("objects appear whole or not at all", func(t *testing.T) {
		s := open(t, "s3://bucket/objects", env)
		large := make([]byte, partBytesMin+1000)
		rand.NewChaCha8([32]byte{}).Read(large)
		for _, contents := range [][]byte{large[:100], large} {
			cut := io.MultiReader(bytes.NewReader(contents), iotest.ErrReader(io.ErrUnexpectedEOF))
			require.ErrorIs(t, s.Put(ctx, "a", cut, 0), io.ErrUnexpectedEOF)
			_, err := s.Get(ctx, "a")
			require.ErrorIs(t, err, fs.ErrNotExist)
			require.Zero(t, uploads(s))

			require.NoError(t, s.Put(ctx, "a", bytes.NewReader(contents), 0))
			require.NoError(t, open(t, "s3://bucket/objects/below", env).Put(ctx, "b", strings.NewReader("b"), 1))
			require.NoError(t, open(t, "s3://bucket/objects2", env).Put(ctx, "c", strings.NewReader("c"), 1))
			listed, err := s.List(ctx, "")
			require.NoError(t, err)
			require.Equal(t, []archive.Object{{Name: "a", Bytes: int64(len(contents))}}, listed)
			folders, err := Folders(ctx, s)
			require.NoError(t, err)
			require.Equal(t, []string{"s3://bucket/objects/below"}, folders)
			file, err := s.Get(ctx, "a")
			require.NoError(t, err)
			got, err := io.ReadAll(file)
			require.NoError(t, err)
			_, err = file.(io.Seeker).Seek(int64(len(contents)-10), io.SeekStart)
			require.NoError(t, err)
			end, err := io.ReadAll(file)
			require.NoError(t, err)
			require.Equal(t, contents[len(contents)-10:], end)
			require.NoError(t, file.Close())
			require.True(t, bytes.Equal(contents, got))
			require.NoError(t, s.Delete(ctx, "a"))
			require.NoError(t, s.Delete(ctx, "a"))
		}
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		_, err := s.List(cancelled, "")
		require.Error(t, err, "an incomplete listing must not pass for an empty archive")
	})

	t.Run("refusals name the way out", func(t *testing.T) {
		_, err := open(t, "s3://bucket/x", env.with("AWS_SECRET_ACCESS_KEY", testSecret+"2")).List(ctx, "")
		require.ErrorContains(t, err, "check the credentials")
		require.NotContains(t, err.Error(), testSecret)
		_, err = open(t, "s3://missing/x", env).List(ctx, "")
		require.ErrorContains(t, err, "create the bucket first")
	})

	t.Run("a cluster is archived and restored", func(t *testing.T) {
		s := open(t, "s3://bucket/archive", env)
		cluster := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		running, stop := context.WithCancel(ctx)
		defer stop()
		done := make(chan error, 1)
		go func() {
			done <- archive.Run(running, cluster.Client(), s, archive.Options{
				Interval: 20 * time.Millisecond, Retention: time.Second, FullInterval: time.Second,
			})
		}()
		// The start of the archive moves only when the retention has deleted a full backup.
		for first, moved := raft.Index(0), false; !moved; time.Sleep(200 * time.Millisecond) {
			_, err := cluster.Propose(ctx, kv.Put([]byte("key"), []byte("value")))
			require.NoError(t, err)
			if info, _ := archive.Describe(ctx, s); len(info.Ranges) > 0 {
				first, moved = info.Ranges[0].First, first != 0 && info.Ranges[0].First > first
			}
		}
		stop()
		require.NoError(t, <-done)
		info, err := archive.Check(ctx, s)
		require.NoError(t, err)
		_, err = archive.Export(ctx, s, archive.Point{Time: info.Ranges[0].To}, io.Discard)
		require.NoError(t, err)

		fulls, err := s.List(ctx, "full")
		require.NoError(t, err)
		before := uploads(s)
		for _, name := range []string{fulls[0].Name, "of-another-program"} {
			_, err := s.client.NewMultipartUpload(ctx, s.bucket, s.prefix+name, minio.PutObjectOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, s.Sweep(ctx))
		require.Equal(t, before+2, uploads(s), "a recent upload may still be running")
		require.NoError(t, s.sweep(ctx, time.Now().Add(time.Hour)))
		require.Equal(t, 1, uploads(s))
	})
}
