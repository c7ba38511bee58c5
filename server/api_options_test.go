package server

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// requireSameNumbers gives each numeric or boolean field of options a value of its own. It then checks the field with
// the same name in the result of convert, and returns the names that this result lacks.
func requireSameNumbers[From, To any](t *testing.T, convert func(From) To) (lacking []string) {
	var options From
	from := reflect.ValueOf(&options).Elem()
	for i := range from.NumField() {
		switch field := from.Field(i); {
		case !field.CanSet():
		case field.Kind() == reflect.Bool:
			field.SetBool(true)
		case field.CanInt() || field.CanUint():
			field.Set(reflect.ValueOf(i + 1).Convert(field.Type()))
		}
	}
	to := reflect.ValueOf(convert(options))
	for field, value := range from.Fields() {
		switch copied := to.FieldByName(field.Name); {
		case !field.IsExported():
		case !copied.IsValid():
			lacking = append(lacking, field.Name)
		default:
			require.Equal(t, value.IsZero(), copied.IsZero(), field.Name)
			if !value.IsZero() {
				require.Equal(t, value.Interface(), copied.Interface(), field.Name)
			}
		}
	}
	return lacking
}

func TestReplicasGetTheirSettings(t *testing.T) {
	require.Empty(t, requireSameNumbers(t, GroupOptions.replicaOptions))
	requireSameNumbers(t, Options.replicaConfig)
}
