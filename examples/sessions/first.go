package main

import (
	"errors"
	"slices"
	"time"

	"github.com/oarlock/oarlock"
)

// The first release keeps the sessions in a map, with a timer for each.
type firstState struct {
	Users  users
	Leases oarlock.Timers
}

// users has the user of each session, by its token.
type users map[string]string

type login struct {
	Token, User string
	Lifetime    time.Duration
}

func (l login) check() error {
	if len(l.Token) > 256 || len(l.User) > 256 {
		return errors.New("a token and a user may each have 256 bytes")
	}
	return nil
}

func (u users) logIn(leases *oarlock.Timers, e oarlock.Entry, l login) (struct{}, error) {
	if err := l.check(); err != nil {
		return struct{}{}, err
	}
	u[l.Token] = l.User
	leases.Set(e, l.Token, l.Lifetime)
	return struct{}{}, nil
}

func (u users) tokensOf(user string) (tokens []string) {
	for token, owner := range u {
		if owner == user {
			tokens = append(tokens, token)
		}
	}
	slices.Sort(tokens)
	return tokens
}

var (
	first = oarlock.ModelOf(&firstState{Users: users{}}).Named("sessions").
		OnTimer("Leases", func(s *firstState, _ oarlock.Entry, token string) { delete(s.Users, token) })
	logIn = oarlock.NewCommand(first, "login", func(s *firstState, e oarlock.Entry, l login) (struct{}, error) {
		return s.Users.logIn(&s.Leases, e, l)
	})
	tokensOf = oarlock.NewQuery(first, "tokens", func(s *firstState, user string) ([]string, error) {
		return s.Users.tokensOf(user), nil
	})
)
