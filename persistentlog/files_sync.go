package persistentlog

import (
	"errors"
	"sync"
)

// overlappedFile is a File that can be synced while its writer continues, so that the processor and the disk work at
// the same time (design/storage.md#pebble). The wrapped File must allow that, as a file of the operating system does.
type overlappedFile struct {
	File
	syncing sync.WaitGroup
	syncErr error // the error of the background sync; valid once syncing is done
}

// startSync waits for the previous background sync, and returns its error or starts the next one.
func (f *overlappedFile) startSync() error {
	if err := f.awaitSync(); err != nil {
		return err
	}
	f.syncing.Go(func() { f.syncErr = f.File.Sync() })
	return nil
}

func (f *overlappedFile) awaitSync() (err error) {
	f.syncing.Wait()
	err, f.syncErr = f.syncErr, nil
	return err
}

// Sync also fails if the background sync has failed, because Linux reports lost writes only to the first sync.
func (f *overlappedFile) Sync() error {
	if err := f.awaitSync(); err != nil {
		return err
	}
	return f.File.Sync()
}

// Close waits for the background sync.
func (f *overlappedFile) Close() error { return errors.Join(f.awaitSync(), f.File.Close()) }
