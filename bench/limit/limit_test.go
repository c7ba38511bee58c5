package limit

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// cluster is a primary with its backups.
type cluster struct {
	*Primary
	backups  [2]*Backup
	accepted [2]net.Conn
	served   [2]error // valid after serving has ended
	serving  sync.WaitGroup
}

func start(t *testing.T, options Options) *cluster {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer listener.Close()
	c := &cluster{}
	var dialled [2]net.Conn
	for i := range dialled {
		c.backups[i], err = OpenBackup(t.TempDir(), options)
		must(err)
		dialled[i], err = net.Dial("tcp", listener.Addr().String())
		must(err)
		c.accepted[i], err = listener.Accept()
		must(err)
		c.serving.Go(func() { c.served[i] = c.backups[i].Serve(c.accepted[i]) })
	}
	c.Primary, err = Start(t.TempDir(), dialled, options)
	must(err)
	t.Cleanup(c.serving.Wait)
	return c
}

func TestEveryProposalIsAppliedOnceAndStoredByAMajority(t *testing.T) {
	c := start(t, Options{RetainBytes: 1 << 20})
	var group sync.WaitGroup
	for i := range 50 {
		group.Go(func() {
			for range 40 {
				if err := c.Propose(make([]byte, 10*i)); err != nil {
					t.Error(err)
				}
			}
		})
		group.Go(func() {
			for range 20 {
				if err := c.Query(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
	c.commitMu.Lock()
	count, commit, durable := c.machine.count, c.commit.Load(), c.durable
	c.commitMu.Unlock()
	if count != 2000 {
		t.Errorf("%d commands applied, 2000 were proposed", count)
	}
	have := 0
	for _, d := range durable {
		if d >= commit {
			have++
		}
	}
	if have < 2 {
		t.Errorf("commit %d, durable %v", commit, durable)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	c.serving.Wait()
	for i, b := range c.backups {
		// It may have more than the primary knows of, because its last acknowledgements can be in flight at Close.
		if stored := b.first - 1 + uint64(len(b.uncommitted)); stored < c.durable[i+1] {
			t.Errorf("backup %d lost batches: durable %d, applied %d, %d waiting", i, c.durable[i+1], b.first-1, len(b.uncommitted))
		}
	}
	if err := errors.Join(c.served[:]...); err != nil {
		t.Error(err)
	}
}

func TestProposalsReturnDuringAndAfterClose(t *testing.T) {
	c := start(t, Options{RetainBytes: 1 << 20})
	var group sync.WaitGroup
	for range 20 {
		group.Go(func() {
			for c.Propose([]byte("x")) == nil {
			}
		})
		group.Go(func() {
			for c.Query(t.Context()) == nil {
			}
		})
	}
	if err := c.Propose([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	group.Wait()
	if err := c.Propose(nil); !errors.Is(err, errClosed) {
		t.Fatal(err)
	}
}

func TestProposalsFailAfterABackupDisconnects(t *testing.T) {
	c := start(t, Options{RetainBytes: 1 << 20})
	c.accepted[0].Close()
	for c.Propose([]byte("x")) == nil {
	}
	if err := c.Close(); err == nil || errors.Is(err, errClosed) {
		t.Fatalf("Close returned %v, and a backup was lost", err)
	} else if !errors.Is(err, net.ErrClosed) && err.Error() == "" {
		t.Fatal(err)
	}
}

func TestRingNeverGrows(t *testing.T) {
	dir := t.TempDir()
	j, err := openJournal(dir, 10_000)
	if err != nil {
		t.Fatal(err)
	}
	defer j.close()
	for i := range 100 {
		if err := j.append([][]byte{make([]byte, 700), fmt.Appendf(nil, "%d", i)}); err != nil {
			t.Fatal(err)
		}
	}
	info, err := os.Stat(filepath.Join(dir, "ring"))
	if err != nil {
		t.Fatal(err)
	}
	if info.Size() != 10_000 {
		t.Fatalf("%d bytes", info.Size())
	}
}
