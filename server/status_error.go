package server

// statusError wraps an error in a Status, so that JSON shows the error's message.
type statusError struct{ error }

func newStatusError(err error) error {
	if err == nil {
		return nil
	}
	return statusError{err}
}

// Unwrap returns the underlying error.
func (e statusError) Unwrap() error { return e.error }

// MarshalText implements encoding.TextMarshaler.
func (e statusError) MarshalText() ([]byte, error) { return []byte(e.Error()), nil }
