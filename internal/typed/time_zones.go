package typed

import (
	"cmp"
	"encoding/binary"
	"errors"
	"time"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// From level 3, a snapshot keeps the zone of a time outside tables (docs/dev/internal-formats.md#level-3-in-the-snapshots-of-layers).

const (
	zonedTimeExtension = 2
	// localZoneName is what time.LoadLocation calls time.Local, whose own name depends on the environment.
	localZoneName = "Local"
)

var (
	extensionCodes = &lengthCodes{0, 0, msgpcode.Ext8, msgpcode.Ext16, msgpcode.Ext32}
	errDamagedZone = errors.New("the zone of a time is damaged")
)

// A zone is what a snapshot keeps of a time's location.
type zone struct {
	offset       int    // in seconds east of UTC
	abbreviation string // such as CET
	location     string // such as Europe/Berlin; empty for a fixed zone
}

var utcZone = zone{abbreviation: "UTC"}

func zoneOf(t time.Time) (z zone) {
	if t.Location() == time.UTC {
		return utcZone
	}
	z.abbreviation, z.offset = t.Zone()
	start, end := t.ZoneBounds()
	switch neverChanges := start.IsZero() && end.IsZero(); {
	case neverChanges && z == utcZone:
	case t.Location() == time.Local:
		z.location = localZoneName
	case !neverChanges || t.Location().String() != z.abbreviation:
		z.location = t.Location().String()
	}
	return z
}

func appendZonedTime(out []byte, t time.Time, z zone) []byte {
	body := binary.BigEndian.AppendUint32(make([]byte, 0, 64), uint32(t.Nanosecond()))
	body = binary.BigEndian.AppendUint64(body, uint64(t.Unix()))
	body = appendString(appendString(appendShortestInt(body, int64(z.offset)), z.abbreviation), z.location)
	return append(append(appendLength(out, len(body), extensionCodes), zonedTimeExtension), body...)
}

// A loadedZone has the locations that can stand for a zone.
type loadedZone struct {
	zone
	fixed *time.Location
	named *time.Location // nil if the zone has no location, or this server lacks it
}

func loadZone(encoded []byte) (*loadedZone, error) {
	r := reader{data: encoded}
	code, codeErr := r.code()
	offset, _, offsetErr := r.integer(code, "offset")
	abbreviation, abbreviationErr := r.bytes()
	location, locationErr := r.bytes()
	if cmp.Or(codeErr, offsetErr, abbreviationErr, locationErr) != nil || r.remaining() > 0 {
		return nil, errDamagedZone
	}
	z := &loadedZone{zone: zone{int(int64(offset)), string(abbreviation), string(location)}}
	z.fixed = time.FixedZone(z.abbreviation, z.offset)
	if z.location != "" {
		z.named, _ = time.LoadLocation(z.location) // A snapshot must open on any machine, so the fixed zone stands in.
	}
	return z, nil
}

// inZone returns t in an encoded zone. It uses the zone's location only if that gives t the stored offset, so a snapshot opens
// anywhere with the same clock reading. The offset alone would lose daylight saving time, and AddDate would differ.
func (d *decoder) inZone(t time.Time, encoded []byte) (_ time.Time, err error) {
	z := d.zones[string(encoded)]
	if z == nil {
		if z, err = loadZone(encoded); err != nil {
			return t, err
		}
		if d.zones == nil {
			d.zones = map[string]*loadedZone{}
		}
		d.zones[string(encoded)] = z
	}
	if z.named != nil {
		if abbreviation, offset := t.In(z.named).Zone(); abbreviation == z.abbreviation && offset == z.offset {
			return t.In(z.named), nil
		}
	}
	return t.In(z.fixed), nil
}
