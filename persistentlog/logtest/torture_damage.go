package logtest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// saveFileVersions remembers the current contents of some files, so that they can later replace newer versions.
func (t *tortureRun) saveFileVersions() error {
	files, err := t.disk.Files()
	if err != nil {
		return err
	}
	for _, name := range files {
		if t.rng.IntN(3) > 0 {
			continue
		}
		err := t.disk.Edit(name, func(content []byte) []byte {
			t.earlierFiles[name] = bytes.Clone(content)
			return content
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// damageCopy damages one file on a copy of the disk and checks how the log reacts.
func (t *tortureRun) damageCopy() error {
	copied, err := t.disk.Copy()
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	files, err := copied.Files()
	if err != nil {
		return err
	}
	var name, what string
	var back int
	for empty := true; empty; {
		name = files[t.rng.IntN(len(files))]
		err := copied.Edit(name, func(content []byte) (edited []byte) {
			used := len(bytes.TrimRight(content, "\x00"))
			if empty = used == 0 && t.rng.IntN(10) > 0; empty {
				return content // The file has no data to damage.
			}
			what, back, edited = t.damageContent(name, content, used)
			return edited
		})
		if err != nil {
			return err
		}
	}
	if !copied.HoldsSaves(name) {
		back = 0
	}
	t.stats.Damages++
	if err := t.checkDamagedDisk(copied, name, back); err != nil {
		return fmt.Errorf("%s of %s: %w", what, name, err)
	}
	return nil
}

// damageContent applies one random kind of damage to a file's contents. back is the number of saves that may be lost
// unnoticed if the sync marker is out of date. A flipped bit can hide only the last save, because every earlier save
// was synced before the next one was written.
func (t *tortureRun) damageContent(name string, content []byte, used int) (what string, back int, edited []byte) {
	if used == 0 {
		return "removal", unlimitedSaves, nil
	}
	at := t.rng.IntN(used)
	if t.rng.IntN(3) == 0 {
		at = used - 1 - t.rng.IntN(min(used, 300))
	}
	b := bytes.Clone(content)
	switch t.rng.IntN(8) {
	case 0:
		return "removal", unlimitedSaves, nil
	case 1:
		return fmt.Sprintf("truncation at byte %d", at), unlimitedSaves, b[:at]
	case 2:
		from := at &^ 511
		to := min(from+512<<t.rng.IntN(4), len(b))
		clear(b[from:to])
		return fmt.Sprintf("zeros from %d to %d", from, to), unlimitedSaves, b
	case 3:
		to := min(at+1+t.rng.IntN(100), used)
		for i := at; i < to; i++ {
			b[i] = byte(t.rng.Uint32())
		}
		return fmt.Sprintf("garbage from %d to %d", at, to), unlimitedSaves, b
	case 4:
		for range 1 + t.rng.IntN(200) {
			b = append(b, byte(t.rng.Uint32()))
		}
		return "garbage at the end", 0, b
	case 5:
		if old, ok := t.earlierFiles[name]; ok {
			return "rollback to an earlier version", unlimitedSaves, old
		}
	}
	b[at] ^= 1 << t.rng.IntN(8)
	return fmt.Sprintf("a flipped bit in byte %d", at), 1, b
}

const unlimitedSaves = 1 << 30

// reportsDamage reports whether err is an acceptable response to damage in the named file.
func reportsDamage(err error, name string) bool {
	return errors.Is(err, persistentlog.ErrDamaged) ||
		errors.Is(err, persistentlog.ErrNotFormatted) && strings.Contains(name, "identity")
}

// checkDamagedDisk opens a damaged disk. The log must either report the damage or be in one of the permitted states.
func (t *tortureRun) checkDamagedDisk(disk TortureStore, name string, back int) error {
	s := &harness{store: disk}
	log, err := disk.Open()
	if err != nil {
		if reportsDamage(err, name) {
			t.stats.Refused++
			return nil
		}
		return fmt.Errorf("open: want an error that matches %q, got: %w", persistentlog.ErrDamaged, err) //nolint:errorlint // Do not wrap: ErrDamaged is only the expected error.
	}
	s.log = log
	if s.reportsLostTail() {
		t.stats.Lost++
		return t.checkLossIsPermanent(s, disk)
	}
	options := []map[raft.GroupID][]*groupModel{t.possibleStates()}
	if t.powerLost {
		from := max(len(t.pastStates)-1-back, 0)
		for _, groups := range slices.Backward(t.pastStates[from:]) {
			options = append(options, exactlyStates(groups))
		}
	}
	var errs []error
	for i, option := range options {
		chosen, noticed, err := s.matchStates(option)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if noticed != nil {
			t.stats.Read++
			_ = log.Close() // Close may fail on a damaged store.
			return nil
		}
		s.groups = chosen
		return t.checkStillWritable(s, disk, name, i == 0)
	}
	_ = log.Close()
	if len(errs) > 1 {
		errs = append(errs[:1], fmt.Errorf("the data does not match any of the %d earlier states either", len(errs)-1))
	}
	return fmt.Errorf("damaged data was accepted as valid: %w", errors.Join(errs...))
}

// checkLossIsPermanent saves to a log that has reported lost saves, and checks that it still reports the loss after
// reopening.
func (t *tortureRun) checkLossIsPermanent(s *harness, disk TortureStore) error {
	err := s.log.Save([]persistentlog.Update{{Group: 4, Hard: &raft.HardState{Term: 1, Lost: true}}})
	if err != nil {
		return t.checkLateError(s, "save", err)
	}
	if err := s.log.Close(); err != nil {
		return fmt.Errorf("the log correctly reported lost saves (Hard.Lost), but Close then failed: %w", err)
	}
	if s.log, err = disk.Open(); err != nil {
		return fmt.Errorf("the log correctly reported lost saves (Hard.Lost), but then failed to reopen, although there is no new damage: %w", err)
	}
	if !s.reportsLostTail() {
		err = errors.New("the log reported lost saves (Hard.Lost), but no longer reports the loss after reopening")
	}
	return errors.Join(err, s.log.Close())
}

// checkStillWritable saves to a log that has found no damage, and checks that the new data is there after reopening.
func (t *tortureRun) checkStillWritable(s *harness, disk TortureStore, name string, harmless bool) error {
	count := &t.stats.Healed
	if harmless {
		count = &t.stats.Harmless
	}
	for id := raft.GroupID(1); id <= 3; id++ {
		updates := []persistentlog.Update{s.builderAtEnd(id).Commands(max(s.modelOf(id).lastTerm(), 1), 10, 2000).Update()}
		if err := s.log.Save(updates); err != nil {
			return t.checkLateError(s, "save", err)
		}
		s.applyToModels(updates)
	}
	var err error
	what := "simulated crash"
	switch t.rng.IntN(3) {
	case 0:
		what, err = "close", s.log.Close()
		disk.Closed()
	case 1:
		err = disk.Kill()
	case 2:
		err = disk.LosePower(t.rng.Uint64())
	}
	s.log = nil
	if err != nil {
		return t.checkLateError(s, what, err)
	}
	if s.log, err = disk.Open(); err != nil {
		s.log = nil
		if reportsDamage(err, name) {
			t.stats.Read++
			return nil
		}
		return fmt.Errorf("after reopening: %w", err)
	}
	options := make(map[raft.GroupID][]*groupModel)
	for id, m := range s.groups {
		options[id] = []*groupModel{m}
	}
	_, noticed, err := s.matchStates(options)
	if err != nil {
		_ = s.log.Close()
		return fmt.Errorf("after further saves and reopening: %w", err)
	}
	if noticed != nil {
		return t.checkLateError(s, "read", noticed)
	}
	*count++
	if err := s.log.Close(); err != nil {
		return t.checkLateError(s, "close", err)
	}
	return nil
}

// checkLateError handles an error from a damaged log that opened successfully. It closes the log, and returns nil if err
// is an acceptable report of the damage.
func (t *tortureRun) checkLateError(s *harness, what string, err error) error {
	if s.log != nil {
		_ = s.log.Close() // Close may fail on a damaged store.
		s.log = nil
	}
	// Close may return any error on a damaged store, because that does not undo a save.
	closing := what == "close"
	if !closing && !errors.Is(err, persistentlog.ErrDamaged) && !errors.Is(err, persistentlog.ErrFenced) {
		return fmt.Errorf("%s: want an error that matches %q, got: %w", what, persistentlog.ErrDamaged, err) //nolint:errorlint // Do not wrap: ErrDamaged is only the expected error.
	}
	t.stats.Read++
	return nil
}
