package datadir

import (
	"errors"
	"os"

	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// heldRecord is the content of the file HeldName.
type heldRecord struct {
	Voters int `json:"voters"`
}

// HoldCommands records that the server must refuse commands until its cluster has the given number of voters.
func (d Dir) HoldCommands(voters int) error {
	if err := d.Create(); err != nil {
		return err
	}
	return d.writeJSON(HeldName, heldRecord{Voters: voters})
}

// HeldCommands returns the number passed to HoldCommands, or 0 after ReleaseCommands.
func (d Dir) HeldCommands() (voters int, err error) {
	var record heldRecord
	_, err = d.readJSON(HeldName, &record)
	return record.Voters, err
}

// ReleaseCommands undoes HoldCommands.
func (d Dir) ReleaseCommands() error { return d.remove(HeldName) }

// MarkListed records that the directory's next store belongs to a new cluster that a list of members begins.
func (d Dir) MarkListed() error {
	if err := d.Create(); err != nil {
		return err
	}
	return d.write(ListedName, "A list of members has begun this cluster, so it finalizes itself.\n")
}

// Listed reports whether MarkListed was called for the present store.
func (d Dir) Listed() (bool, error) { return exists(d.Path(ListedName)) }

// Discard deletes a store that holds no data. If it is interrupted, ResumeDiscard finishes it.
func (d Dir) Discard() error {
	if err := d.write(DiscardingName, "This store was never bootstrapped, and is being deleted.\n"); err != nil {
		return err
	}
	return d.ResumeDiscard()
}

// ResumeDiscard finishes a Discard that has begun. Otherwise it does nothing.
func (d Dir) ResumeDiscard() error {
	if begun, err := exists(d.Path(DiscardingName)); !begun {
		return err
	}
	if err := errors.Join(d.deleteStoreFiles(), d.forgetGroups(), os.RemoveAll(d.State()), d.remove(TimesName), d.remove(ListedName)); err != nil {
		return err
	}
	return d.remove(DiscardingName)
}

// SaveClusterFile replaces the configuration file in the directory. It writes only if the text has changed.
func (d Dir) SaveClusterFile(text string) error { return d.writeIfChanged(ClusterFileName, text) }

func (d Dir) writeIfChanged(name, text string) error {
	if old, err := smallfile.Read(d.Path(name), markerBytesMax); err == nil && string(old) == text {
		return nil
	}
	return d.write(name, text)
}
