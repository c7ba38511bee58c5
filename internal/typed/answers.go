package typed

import (
	"bytes"
	"reflect"
	"slices"
)

// KeepsAnswer reports whether the answer next tells a caller all that the answer old does. Both may be any bytes. If they
// are answers of a typed layer, next may have further fields, and refusals may differ in their texts.
func KeepsAnswer(old, next []byte) bool {
	if !isAnswer(old) || !isAnswer(next) {
		return bytes.Equal(old, next)
	}
	refuses := func(answer []byte) bool { return !bytes.HasPrefix(answer, []byte(successHead)) }
	return refuses(old) && refuses(next) || keepsValue(old, next)
}

// KnownPartOfAnswer encodes another program's answer to a query again, without the fields that this program lacks. KeepsAnswer
// needs that for messages, which it cannot tell from other bytes. Any other answer is returned as it is.
func (s *State) KnownPartOfAnswer(query, answer []byte) []byte {
	call, _, known := s.codec.QueryOf(query)
	if !known || !s.trees.calls[call].result.hasMessage {
		return answer
	}
	result := reflect.New(s.codec.calls[call].result).Interface()
	if refusal, err := s.codec.DecodeAnswer(call, answer, result); err != nil || refusal.Reason != "" {
		return answer
	}
	if part, err := s.EncodeAnswer(call, Refusal{}, result); err == nil {
		return part
	}
	return answer
}

// isAnswer reports whether data begins with the array of a reason and a result.
func isAnswer(data []byte) bool {
	r := reader{data: data}
	if len(data) == 0 || data[0] != answerCode || r.skip(commandDepthMax) != nil {
		return false
	}
	r.at = 1
	_, err := r.bytes()
	return err == nil
}

// keepsValue compares two well-formed values, of which next may have further keys in its maps.
func keepsValue(old, next []byte) bool {
	switch {
	case isArray(old[0]) && isArray(next[0]):
		return slices.EqualFunc(childrenOf(old), childrenOf(next), keepsValue)
	case isMap(old[0]) && isMap(next[0]):
		values := map[string][]byte{}
		for pair := range slices.Chunk(childrenOf(next), 2) {
			values[string(pair[0])] = pair[1]
		}
		for pair := range slices.Chunk(childrenOf(old), 2) {
			if isDropMark(pair[0], pair[1]) {
				continue
			}
			if value, found := values[string(pair[0])]; !found || !keepsValue(pair[1], value) {
				return false
			}
		}
		return true
	}
	return bytes.Equal(old, next)
}

// childrenOf returns the elements of a well-formed array, or the keys and values of such a map.
func childrenOf(value []byte) (children [][]byte) {
	r := reader{data: value}
	count, err := r.skipToken()
	for ; count > 0 && err == nil; count-- {
		start := r.at
		err = r.skip(anyDepth)
		children = append(children, value[start:r.at])
	}
	return children
}
