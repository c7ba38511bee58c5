package typed

import (
	"fmt"
	"maps"
	"math/big"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/url"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// secret hides its value from JSON and logs.
type secret string

func (secret) MarshalText() ([]byte, error) { return []byte("***"), nil }

// letters has an unexported map, which it writes in any order.
type letters struct{ set map[byte]bool }

func lettersOf(text string) letters {
	l := letters{map[byte]bool{}}
	for _, b := range []byte(text) {
		l.set[b] = true
	}
	return l
}

func (l letters) MarshalBinary() ([]byte, error) { return slices.Collect(maps.Keys(l.set)), nil }

func (l *letters) UnmarshalBinary(b []byte) error {
	*l = lettersOf(string(b))
	return nil
}

// overrides replaces the methods of its embedded field. They leave out Cache on purpose.
type overrides struct {
	net.IP
	Port, Cache int
}

func (o overrides) MarshalText() ([]byte, error) { return fmt.Appendln(nil, o.IP, o.Port), nil }

func (o *overrides) UnmarshalText(b []byte) error {
	var host string
	_, err := fmt.Sscan(string(b), &host, &o.Port)
	o.IP = net.ParseIP(host)
	return err
}

// send returns the command that apply receives, or the caller's error.
func send(t *testing.T, command any) (any, error) {
	sent, received := reflect.New(reflect.TypeOf(command)), reflect.New(reflect.TypeOf(command))
	sent.Elem().Set(reflect.ValueOf(command))
	s := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeOf(command))
	encoded, err := s.codec.Encode(Unnamed, sent.Interface())
	if err != nil {
		return nil, err
	}
	require.NoError(t, s.Admit(Unnamed, encoded))
	require.NoError(t, s.DecodeCommand(Unnamed, encoded, received.Interface()))
	return received.Elem().Interface(), nil
}

// hasInheritedPort reports whether v contains a value of type inherits whose Port is set.
func hasInheritedPort(v reflect.Value) (found bool) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[inherits]():
		return !v.FieldByName("Port").IsZero()
	case kind == reflect.Struct:
		for i := range v.NumField() {
			found = found || hasInheritedPort(v.Field(i))
		}
	case kind == reflect.Map, kind == reflect.Slice, kind == reflect.Array:
		for _, element := range v.Seq2() {
			found = found || hasInheritedPort(element)
		}
	}
	return found
}

func TestCommandArrivesWholeOrIsNotSent(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 2))
		_, typ := randomTypes(r, r.IntN(4))
		sent := fill(r, reflect.New(typ).Elem())
		if received, err := send(t, sent.Interface()); hasInheritedPort(sent) {
			require.ErrorContains(t, err, "typed.inherits embeds net.IP, whose methods would encode the struct without its field Port", "seed %d", seed)
		} else {
			require.NoError(t, err, "seed %d", seed)
			require.Equal(t, sent.Interface(), received, "seed %d", seed)
		}
	}
}

func TestEmbeddingIsRefusedOnlyIfItLosesAField(t *testing.T) {
	type (
		Inner   inherits
		twice   struct{ Inner }
		wrapper struct{ net.IP }
	)
	host := net.IPv4(10, 0, 0, 1)
	for _, c := range []struct{ sent, want any }{
		{wrapper{host}, wrapper{host}},
		{twice{Inner{host, 0}}, twice{Inner{host, 0}}},
		{overrides{host, 80, 1}, overrides{host, 80, 0}},
		{twice{Inner{host, 80}}, nil},
		{&inherits{nil, 80}, nil},
	} {
		received, err := send(t, c.sent)
		require.Equal(t, c.want, received)
		require.Equal(t, c.want == nil, err != nil)
	}
}

func TestEnumGainsMarshalText(t *testing.T) {
	type (
		before struct{ Status map[int]int }
		after  struct{ Status map[writeOnly]writeOnly }
	)
	old := newState(t, reflect.ValueOf(&before{}), reflect.TypeFor[before]())
	value := after{map[writeOnly]writeOnly{1: 2}}
	c, err := NewCodec(reflect.ValueOf(&after{}), reflect.TypeFor[after](), reflect.TypeFor[before]())
	require.NoError(t, err)
	require.Equal(t, old.items, c.Schema())
	command, err := c.Encode(Unnamed, &value)
	require.NoError(t, err)
	require.NoError(t, old.DecodeCommand(Unnamed, command, old.Modify()))
	upgraded, err := c.NewState()
	require.NoError(t, err)
	transfer(t, old, upgraded)
	require.Equal(t, &value, upgraded.Read())

	const cause = "results use the encoding method of typed.writeOnly"
	inResult := newState(t, reflect.ValueOf(&after{}), reflect.TypeFor[after]())
	require.ErrorContains(t, inResult.SetSchema(false, old.items), cause)
	answer, err := inResult.EncodeAnswer(Unnamed, Refusal{}, &value)
	require.NoError(t, err)
	_, err = inResult.codec.DecodeAnswer(Unnamed, answer, new(after))
	require.ErrorContains(t, err, cause)
}

func TestOpaqueValuesAreStoredHashedAndNeverShared(t *testing.T) {
	type ledger struct {
		Total big.Int
		Seen  letters
		Links map[netip.Addr]url.URL
	}
	require.Zero(t, newState(t, reflect.ValueOf(&ledger{}), stringType).Hash())
	want := ledger{*big.NewInt(12), lettersOf("abc"), map[netip.Addr]url.URL{netip.IPv6Loopback(): {Scheme: "s", Host: "h", User: url.User("u")}}}
	s := newState(t, reflect.ValueOf(&want), reflect.TypeFor[ledger]())
	for _, change := range []func(*ledger){
		func(l *ledger) { l.Total.SetInt64(21) },
		func(l *ledger) { l.Seen.set['d'] = true },
		func(l *ledger) { l.Links[netip.IPv6Loopback()] = url.URL{} },
	} {
		require.NoError(t, s.Restore([]byte{0x80})) // Every field gets its initial value.
		require.Equal(t, &want, s.Read())
		initial := s.Hash()
		change(s.Modify().(*ledger))
		require.NotEqual(t, initial, s.Hash())
		require.NotEqual(t, &want, s.Read())
	}
	for _, items := range [][]string{nil, s.codec.Schema()} {
		require.NoError(t, s.SetSchema(items == nil, items))
		answer, err := s.EncodeAnswer(Unnamed, Refusal{}, &want)
		require.NoError(t, err)
		_, err = s.codec.DecodeAnswer(Unnamed, answer, s.Modify())
		require.NoError(t, err)
		require.NoError(t, s.reload())
		require.Equal(t, &want, s.Read())
	}
}

func TestUnexportedFieldsNeedMethodsOfTheTypeItself(t *testing.T) {
	type promoted struct {
		net.IP
		port int
	}
	type day time.Time
	for want, value := range map[string]any{
		"port is not exported":           promoted{port: 1},
		"if you cannot change that type": day{},
		"embeds netip.Addr":              struct{ netip.Addr }{},
		"embeds *big.Int":                struct{ *big.Int }{},
	} {
		require.ErrorContains(t, checkType(reflect.TypeOf(value), true), want)
	}
}
