package keyspace

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/statemachine/kv"
)

// readImport returns the pairs of an import file, each with its line, as text.
func readImport(file string) (pairs []string, err error) {
	err = ReadPairs(strings.NewReader(file), func(line int, read Pair) error {
		p := read.Pair
		pairs = append(pairs, fmt.Sprintf("%d %q %q", line, p.Key, p.Value))
		return nil
	})
	return pairs, err
}

// drawImport returns an export of random pairs in a random layout, and what readImport must return for it.
func drawImport(t *rapid.T, list bool) (file string, want []string) {
	content := rapid.OneOf(rapid.SliceOf(rapid.Byte()), rapid.Map(rapid.OneOf(
		rapid.String(), rapid.StringOf(rapid.RuneFrom([]rune("{}[]:,\"\\ud8\n\r\ufeff\ufffd😀"))),
	), func(s string) []byte { return []byte(s) }))
	between := rapid.SampledFrom([]string{"\n", "\n\n", " \t\n", ""})
	if list {
		file, between = "[", rapid.SampledFrom([]string{",", ",\n"})
	}
	for i := range rapid.IntRange(0, 5).Draw(t, "pairs") {
		pair := kv.Pair{Key: content.Draw(t, "key"), Value: content.Draw(t, "value")}
		object, err := json.Marshal(NewLine(Pair{Pair: pair}))
		if rapid.Bool().Draw(t, "indented") {
			object, err = json.MarshalIndent(NewLine(Pair{Pair: pair}), "", "\t")
		}
		require.NoError(t, err)
		if i > 0 {
			file += between.Draw(t, "between")
		}
		want = append(want, fmt.Sprintf("%d %q %q", 1+strings.Count(file, "\n"), pair.Key, pair.Value))
		file += string(object)
	}
	if list {
		file += "]"
	}
	return file, want
}

func TestImportReadsAnExportHoweverItWasSaved(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		file, want := drawImport(t, rapid.Bool().Draw(t, "list"))
		file = "\ufeff" + file + rapid.SampledFrom([]string{"", "\n"}).Draw(t, "end")
		file = strings.ReplaceAll(file, "\n", rapid.SampledFrom([]string{"\n", "\r\n", "\r"}).Draw(t, "line end"))
		if order := rapid.SampledFrom([]binary.AppendByteOrder{nil, binary.LittleEndian, binary.BigEndian}).Draw(t, "UTF-16"); order != nil {
			var encoded []byte
			for _, unit := range utf16.Encode([]rune(file)) {
				encoded = order.AppendUint16(encoded, unit)
			}
			file = string(encoded)
		} else if rapid.Bool().Draw(t, "without a mark") {
			file = strings.TrimPrefix(file, "\ufeff")
		}
		got, err := readImport(file)
		require.NoError(t, err)
		require.Equal(t, want, got)
	})
}

func TestImportRefusesAListThatWasCutShort(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		file, _ := drawImport(t, true)
		_, err := readImport(file[:rapid.IntRange(1, len(file)-1).Draw(t, "length")])
		require.Error(t, err)
	})
}

func TestImportErrorsNameTheLineAndTheCorrection(t *testing.T) {
	for line, why := range map[string]string{
		`{"key":"a","value":"b"} x`: `found 'x' where an object should begin`,
		`key,value`:                 `write each key as {"key": "name", "value": "text"}`,
		`,`:                         `a comma belongs between the objects of a list`,
		"\ufeff":                    `U+FEFF, which comes from joining files`,
		`1e999`:                     `where an object should begin`,
		`{"key":"` + strings.Repeat("a", 3*objectBytesMax): `the object is too large`,
		`["a","b"]`: `where an object should begin`,
		`{"key":"a","key_base64":"YQ==","value":"b"}`: `both "key" and "key_base64"`,
		`{"key":"a","value":"b","age":5}`:             `unknown field "age"; the fields are`,
		`{"key":"a","value":"b","ttl":"0s"}`:          `must be a positive duration`,
		`{"key":"a","value":"b","key":"c"}`:           `"key" appears twice`,
		`{"key":"a","value":null}`:                    `needs either "value" or "value_base64"`,
		`{"key":"a","value":"\ufffd\ud800"}`:          `half of a surrogate pair`,
		"{\"key\":\"\xfc\",\"value\":\"b\"}":          `not UTF-8; save the file as UTF-8`,
		`{"key":"a","value":5}`:                       `"value" must be text: put it in quotation marks, as in "5"`,
		`{"key":"a","value":{"b":1}}`:                 `to store JSON, quote it`,
		`{"key":"a","value":"C:\data"}`:               `write a backslash as \\`,
		`{"key":"a","value":"\u12x"}`:                 `write a backslash as \\`,
		`{"k\ey":"a"}`:                                `write a backslash as \\`,
		"{\"key\":\"\\n\\u00e9\t\"}":                  `a text has a control character`,
		`{"key":"a","value":}`:                        `not valid JSON from '}' on`,
		`{"key":"a","value":{"b" 1}}`:                 `not valid JSON from '{' on`,
		`{{"key":"a"}}`:                               `not valid JSON from '{' on`,
		`{"key":"a","value":"b}`:                      `closing quotation mark is missing`,
		`{"key":"a","value":"b"`:                      `no closing }`,
		`{"key":"a","value":"b", }`:                   `remove the comma`,
		`{"key":"a" "value":"b"}`:                     `not valid JSON`,
		`{“key”:“a”}`:                                 `plain double quotation marks`,
		`{"key_base64":"%","value":"b"}`:              `"key_base64" is not valid base64`,
		`{"key":"` + strings.Repeat("a", 4097) + `"}`: `the key has 4097 bytes, but the limit is 4096`,
	} {
		const good = `{"Key":"\\ud800\ufffd","value":"\ud83d\ude00\ufffd","value_base64":null}` + "\n"
		_, err := readImport(good + line + "\n" + good)
		require.ErrorContains(t, err, why, "%.80s", line)
		require.ErrorContains(t, err, "line 2: ")
	}
	for file, why := range map[string]string{
		"oarbkup\x01":                 "is a backup",
		"\xff\xfe\x00\x00":            "UTF-32",
		"\xff\xfe{\x00\"\x00\x00\xd8": "incomplete character",
		"{\x00}\x00":                  "UTF-16 without a byte-order mark",
		"\xff\xfe\n":                  "incomplete character",
	} {
		_, err := readImport(file)
		require.ErrorContains(t, err, why)
	}
}

// Package json is the oracle for an object that the import accepts.
func FuzzImportAgreesWithJSONOrFailsInOneShortLine(f *testing.F) {
	f.Add([]byte(`{"key":"a\u00e9","value_base64":"YQ=="}`))
	f.Add([]byte(`{"` + strings.Repeat("x", 1000) + `":""}`))
	f.Add([]byte(`{"key":` + strings.Repeat("1", 1000) + `}`))
	f.Fuzz(func(t *testing.T, file []byte) {
		got, err := readImport(string(file))
		if err != nil {
			require.Less(t, len(err.Error()), 700)
			require.NotRegexp(t, `\n|json:|Go (struct|value)`, err.Error())
			return
		}
		var want Line
		if len(got) == 1 && json.Unmarshal(file, &want) == nil {
			content := func(text *string, decoded []byte) []byte {
				if text != nil {
					return []byte(*text)
				}
				return decoded
			}
			_, pair, _ := strings.Cut(got[0], " ")
			require.Equal(t, fmt.Sprintf("%q %q", content(want.Key, want.KeyBase64), content(want.Value, want.ValueBase64)), pair)
		}
	})
}

// BenchmarkReadPairs compares the import's reader with a bare json.Decoder, on values of 1,000 bytes.
func BenchmarkReadPairs(b *testing.B) {
	file := strings.Repeat(`{"key":"name","value":"`+strings.Repeat("v", 1000)+"\"}\n", 1000)
	b.Run("import", func(b *testing.B) {
		b.SetBytes(int64(len(file)))
		for b.Loop() {
			require.NoError(b, ReadPairs(strings.NewReader(file), func(int, Pair) error { return nil }))
		}
	})
	b.Run("json", func(b *testing.B) {
		b.SetBytes(int64(len(file)))
		for b.Loop() {
			for d := json.NewDecoder(strings.NewReader(file)); d.More(); {
				require.NoError(b, d.Decode(new(Line)))
			}
		}
	})
}
