// This program encodes a sample of every exported value type with MessagePack, gob and JSON. The test compiles it
// together with a generated list of types, against the current code or against a release.
//
// "record" prints one line for each type and codec: type, codec, number of values in the sample, encoding.
//
// "check FILE..." takes the recordings of the releases, oldest first. It fails unless:
//   - every sample is decoded to the value that was encoded;
//   - every recorded encoding is decoded to the value that the release encoded;
//   - MessagePack and JSON have the form of every release, except those in otherForm. Only additional struct fields
//     are allowed.
package main

import (
	"bytes"
	"encoding/base64"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"log"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

type codec struct {
	encode func(any) ([]byte, error)
	decode func([]byte, any) error
}

var codecs = map[string]codec{
	"msgpack": {msgpack.Marshal, msgpack.Unmarshal},
	"json":    {json.Marshal, json.Unmarshal},
	"gob": {
		func(value any) ([]byte, error) {
			var data bytes.Buffer
			err := gob.NewEncoder(&data).Encode(value)
			return data.Bytes(), err
		},
		func(data []byte, to any) error { return gob.NewDecoder(bytes.NewReader(data)).Decode(to) },
	},
}

// otherForm names the recording whose form a codec no longer has; see design/upgrades.md#public-types.
var otherForm = map[string]string{"json": "0.1.0.golden", "msgpack": "0.2.0.golden"}

// renamed turns the names in the recordings into today's names. What an application has stored under a former name of a
// type must still be decoded.
var renamed = strings.NewReplacer(
	".SetBackOptions ", ".RollbackOptions ",
	"client/clientcore.", "client.",
	"server/replicacore.", "server.",
	"logtest.Story ", "logtest.Case ",
	"logtest.Toll ", "logtest.TortureStats ",
)

// removedField is an option that no longer exists. Decoders skip it.
const removedField = "ManualFinalize"

// removedTypes were in no user page, and no application has stored them.
var removedTypes = []string{
	"oarlock/config.Upgrade", "oarlock/client.Actions", "oarlock/client.Done", "oarlock/server.Bound",
	"oarlock/server.Fetched", "oarlock/server.Inputs", "oarlock/server.Lane", "oarlock/server.Work",
	"oarlock/server/replicatest.World",
	"oarlock/client.ConnID", "oarlock/client.CoreOptions", "oarlock/client.Dial",
	"oarlock/sim.AdminKind", "oarlock/sim.AdminRequest", "oarlock/sim.Ambush", "oarlock/sim.Call",
	"oarlock/sim.CallKind", "oarlock/sim.ClientPlan", "oarlock/sim.Coverage", "oarlock/sim.Failure",
	"oarlock/sim.Fault", "oarlock/sim.FaultKind", "oarlock/sim.Many", "oarlock/sim.Order",
	"oarlock/sim.OrderKind", "oarlock/sim.Plan", "oarlock/sim.Result", "oarlock/sim.RunOptions",
	"oarlock/sim.Shape", "oarlock/sim.StageFault", "oarlock/sim.Totals",
}

// sample is a value whose exported fields are all set, at every depth. Each field's value depends only on the path to
// the field, so all versions choose the same value for the fields that they share.
type sample struct {
	pointer reflect.Value
	// opaque is true if the type contains a function, a channel, an interface or a struct with only hidden fields.
	// These parts stay zero, and a codec may refuse the type, unless the newest release could encode it.
	opaque bool
}

func newSample(t reflect.Type) *sample {
	s := &sample{pointer: reflect.New(t)}
	s.fill(s.pointer.Elem(), "", nil)
	return s
}

func (s *sample) fill(v reflect.Value, path string, parents []reflect.Type) {
	t, hash := v.Type(), crc32.ChecksumIEEE([]byte(path))
	if slices.Contains(parents, t) {
		return // A recursive type ends here.
	}
	parents = append(parents, t)
	switch kind := t.Kind(); {
	case t == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(int64(hash), 0).UTC()))
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString(fmt.Sprint("s", hash%100))
	case kind == reflect.Uint8:
		v.SetUint(uint64(1 + hash%3)) // Small values are valid for every enumeration.
	case v.CanInt() || v.CanUint() || v.CanFloat():
		v.Set(reflect.ValueOf(1 + hash%100).Convert(t))
	case kind == reflect.Slice || kind == reflect.Array:
		if kind == reflect.Slice {
			v.Set(reflect.MakeSlice(t, 1, 1))
		}
		for i := range v.Len() {
			s.fill(v.Index(i), fmt.Sprint(path, "/", i), parents)
		}
		if len(flatten(v)) == 0 {
			v.SetZero()
		}
	case kind == reflect.Map:
		key, element := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
		s.fill(key, path+"/key", parents)
		if s.fill(element, path+"/element", parents); !element.IsZero() {
			v.Set(reflect.MakeMap(t))
			v.SetMapIndex(key, element)
		}
	case kind == reflect.Pointer:
		target := reflect.New(t.Elem())
		if s.fill(target.Elem(), path, parents); !target.Elem().IsZero() {
			v.Set(target)
		}
	case kind == reflect.Struct && (t.PkgPath() == "" || strings.Contains(t.PkgPath(), "oarlock")):
		fields := exportedFields(t)
		s.opaque = s.opaque || len(fields) == 0 && t.NumField() > 0
		for _, field := range fields {
			s.fill(v.FieldByIndex(field.Index), path+"/"+field.Name, parents)
		}
		clearShadowedFields(v)
	default:
		s.opaque = true
	}
}

// clearShadowedFields clears the fields of embedded structs that a field of v hides. Codecs skip hidden fields.
func clearShadowedFields(v reflect.Value) {
	for _, embedded := range exportedFields(v.Type()) {
		if !embedded.Anonymous || embedded.Type.Kind() != reflect.Struct {
			continue
		}
		for _, field := range exportedFields(embedded.Type) {
			if visible, _ := v.Type().FieldByName(field.Name); len(visible.Index) == 1 {
				v.FieldByIndex(embedded.Index).FieldByIndex(field.Index).SetZero()
			}
		}
	}
}

func exportedFields(t reflect.Type) (fields []reflect.StructField) {
	for i := range t.NumField() {
		if field := t.Field(i); field.IsExported() && field.Tag.Get("json") != "-" && field.Tag.Get("msgpack") != "-" {
			fields = append(fields, field)
		}
	}
	return fields
}

// flatten returns every non-zero scalar in v as "path=value". It ignores String methods, which may hide differences.
func flatten(v reflect.Value) (values []string) {
	add := func(name any, part reflect.Value) {
		for _, value := range flatten(part) {
			values = append(values, fmt.Sprint("/", name, value))
		}
	}
	switch kind := v.Kind(); {
	case !v.IsValid() || v.IsZero():
	case v.Type() == reflect.TypeFor[time.Time]():
		return []string{fmt.Sprint("=", v.Interface().(time.Time).UnixNano())}
	case kind == reflect.Pointer || kind == reflect.Interface:
		return flatten(v.Elem())
	case kind == reflect.Slice || kind == reflect.Array:
		for i := range v.Len() {
			add(i, v.Index(i))
		}
	case kind == reflect.Map:
		for key, element := range v.Seq2() {
			add(flatten(key), element)
		}
	case kind == reflect.Struct:
		for _, field := range exportedFields(v.Type()) {
			add(field.Name, v.FieldByIndex(field.Index))
		}
	default:
		return []string{fmt.Sprintf("=%s(%#v)", kind, v.Interface())}
	}
	return values
}

// checkDecoding checks that data decodes to count of the sample's values, and to no other value.
func (s *sample) checkDecoding(c codec, data []byte, count int) error {
	decoded := reflect.New(s.pointer.Type().Elem())
	if err := c.decode(data, decoded.Interface()); err != nil {
		return err
	}
	got := flatten(decoded)
	if err := checkSubset(got, flatten(s.pointer)); err != nil {
		return err
	}
	if len(got) != count {
		return fmt.Errorf("%d values were encoded, but %d were decoded", count, len(got))
	}
	return nil
}

func checkSubset(part, whole []string) error {
	for _, value := range part {
		if !slices.Contains(whole, value) {
			return fmt.Errorf("the value %s differs", value)
		}
	}
	return nil
}

// checkForm checks that current has all the fields of released, with the same types and values.
func checkForm(c codec, released, current []byte) error {
	var before, now untyped
	if err := c.decode(released, &before); err != nil {
		return err
	}
	if err := c.decode(current, &now); err != nil {
		return err
	}
	isRemoved := func(value string) bool { return strings.Contains(value, removedField) }
	return checkSubset(slices.DeleteFunc(flatten(reflect.ValueOf(before.value)), isRemoved), flatten(reflect.ValueOf(now.value)))
}

// untyped decodes any value. Unlike a plain interface, it also accepts MessagePack maps whose keys are not strings.
type untyped struct{ value any }

func (u *untyped) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &u.value) }

func (u *untyped) DecodeMsgpack(d *msgpack.Decoder) (err error) {
	d.SetMapDecoder(func(d *msgpack.Decoder) (any, error) {
		size, err := d.DecodeMapLen()
		entries := map[string]any{}
		for ; size > 0 && err == nil; size-- {
			var key, element any
			err = d.DecodeMulti(&key, &element)
			entries[fmt.Sprintf("%T %v", key, key)] = element
		}
		return entries, err
	})
	u.value, err = d.DecodeInterface()
	return err
}

// recording is the encoding of one sample by a release.
type recording struct {
	file   string
	newest bool // the recording is from the latest release
	count  int
	data   []byte
}

// readRecordings returns the recordings for each "type codec", in the order of files.
func readRecordings(files []string) map[string][]recording {
	recordings := map[string][]recording{}
	for i, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			log.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			fields := strings.SplitN(strings.TrimSpace(line), " ", 4)
			r := recording{file: file, newest: i == len(files)-1, data: []byte(fields[3])}
			if r.count, err = strconv.Atoi(fields[2]); err == nil && fields[1] != "json" {
				r.data, err = base64.StdEncoding.DecodeString(fields[3])
			}
			if err != nil {
				log.Fatalf("%s: %v", file, err)
			}
			if bytes.Contains(r.data, []byte(removedField)) {
				r.count--
			}
			key := renamed.Replace(fields[0] + " " + fields[1])
			if typeName, _, _ := strings.Cut(key, " "); slices.Contains(removedTypes, typeName) {
				continue
			}
			recordings[key] = append(recordings[key], r)
		}
	}
	return recordings
}

func (s *sample) check(codecName string, recordings []recording) error {
	c := codecs[codecName]
	data, err := c.encode(s.pointer.Interface())
	if err != nil {
		if s.opaque && (len(recordings) == 0 || !recordings[len(recordings)-1].newest) {
			return nil
		}
		return fmt.Errorf("cannot be encoded: %w", err)
	}
	if err := s.checkDecoding(c, data, len(flatten(s.pointer))); err != nil {
		return fmt.Errorf("does not survive a round trip: %w", err)
	}
	for _, r := range recordings {
		if err := s.checkDecoding(c, r.data, r.count); err != nil {
			return fmt.Errorf("cannot be decoded from %s: %w", r.file, err)
		}
		if codecName != "gob" && filepath.Base(r.file) != otherForm[codecName] {
			if err := checkForm(c, r.data, data); err != nil {
				return fmt.Errorf("is not encoded as in %s: %w", r.file, err)
			}
		}
	}
	return nil
}

func (s *sample) record(typeName, codecName string) {
	data, err := codecs[codecName].encode(s.pointer.Interface())
	if err != nil {
		return // The release could not write this type, so no application has stored it.
	}
	if codecName != "json" {
		data = base64.StdEncoding.AppendEncode(nil, data)
	}
	fmt.Println(typeName, codecName, len(flatten(s.pointer)), string(data))
}

func main() {
	log.SetFlags(0)
	recordings := readRecordings(os.Args[2:])
	checked, failed := 0, 0
	for _, typeName := range slices.Sorted(maps.Keys(types)) {
		s := newSample(types[typeName])
		if len(flatten(s.pointer)) == 0 {
			continue // A type without exported data is a handle, not a value.
		}
		for _, codecName := range slices.Sorted(maps.Keys(codecs)) {
			key := typeName + " " + codecName
			if os.Args[1] == "record" {
				s.record(typeName, codecName)
			} else if err := s.check(codecName, recordings[key]); err != nil {
				log.Printf("%s: %v", key, err)
				failed++
			}
			checked++
			delete(recordings, key)
		}
	}
	for key := range recordings {
		log.Printf("%s: a release has this value type, but the current code does not", key)
		failed++
	}
	if failed > 0 {
		log.Fatalf("%d of %d checks failed", failed, checked)
	}
	if os.Args[1] == "check" {
		fmt.Printf("%d value types passed", checked/len(codecs))
	}
}
