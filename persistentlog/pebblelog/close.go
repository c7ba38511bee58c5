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
	return l.release()
}

func (l *Log) release() error {
	return l.fence.WithTimeout(l.dir, l.options.CloseTimeout, l.shut)
}

func (l *Log) shut() error {
	l.writer.Lock()
	defer l.writer.Unlock()
	whole := l.fence.Check() == nil
	if l.ready && whole {
		// The fence records any error, and is checked below.
		_ = l.write(l.number.Load()+1, nil)
	}
	select {
	case <-l.fence.closing:
	default:
		close(l.fence.closing)
	}
	l.fs.spare.close()
	errs := []error{l.closePebble()}
	if l.witness != nil {
		errs = append(errs, l.witness.Close(whole))
	}
	errs = append(errs, l.lock.Close())
	if whole {
		errs = append(errs, l.fence.Check())
	}
	return l.fence.Closed(l.dir, errors.Join(errs...))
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
	if !l.fence.Down() {
		err = errors.Join(err, closed)
	}
	return err
}
