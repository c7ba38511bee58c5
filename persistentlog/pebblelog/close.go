package pebblelog

import (
	"errors"
	"fmt"
)

// Close implements persistentlog.PersistentLog. It waits at most Options.CloseTimeout for the disk. On timeout, the
// error lists the file system calls that are still in progress. A second Close does nothing.
func (l *Log) Close() error {
	if l.closed.Swap(true) {
		return nil
	}
	return l.closeWithTimeout()
}

func (l *Log) closeWithTimeout() error {
	return l.fence.CloseWithTimeout(l.dir, l.options.CloseTimeout, l.closeFiles)
}

func (l *Log) closeFiles() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	healthy := l.fence.Check() == nil
	if l.opened && healthy {
		// The fence records any error, and is checked below.
		_ = l.writeBatch(l.lastSaveNumber.Load()+1, nil)
	}
	select {
	case <-l.fence.closing:
	default:
		close(l.fence.closing)
	}
	l.fs.preparer.close()
	errs := []error{l.closePebble()}
	if l.marker != nil {
		errs = append(errs, l.marker.Close(healthy))
	}
	errs = append(errs, l.lock.Close())
	if healthy {
		errs = append(errs, l.fence.Check())
	}
	return l.fence.WrapCloseError(l.dir, errors.Join(errs...))
}

func (l *Log) closePebble() (err error) {
	if l.db == nil {
		return nil
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("pebble panicked: %v", r)
		}
	}()
	if l.batch != nil {
		err = l.batch.Close()
	}
	closed := l.db.Close()
	if !l.fence.Failed() {
		err = errors.Join(err, closed)
	}
	return err
}
