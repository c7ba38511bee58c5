package client

import (
	"context"
	"fmt"
	"maps"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// unfinishedStatus is the error of a status that has ended before its last page.
type unfinishedStatus struct {
	cause  error
	groups int
}

func (e *unfinishedStatus) Error() string {
	return fmt.Sprintf("%v (the server had sent %d of its many groups; it may need a longer timeout)", e.cause, e.groups)
}

func (e *unfinishedStatus) Unwrap() error { return e.cause }

// GroupsSent lets the command tell a server with many groups from one that hangs.
func (e *unfinishedStatus) GroupsSent() int { return e.groups }

// readStatusPages returns the status of a connected server with all its groups. onPage is called before each request.
func readStatusPages(ctx context.Context, server *stream, onPage func()) (all Status, err error) {
	for first := uint64(0); ; {
		onPage()
		var answer wire.ClientStatus
		request := wire.ClientRequest{Method: wire.MethodStatusPage, Group: raft.GroupID(max(first, 1))}
		if err := server.callAndDecode(ctx, request, &answer); err != nil {
			return Status{}, &unfinishedStatus{err, len(all.Groups)}
		}
		page, err := statusOf(&answer)
		switch {
		case err != nil:
			return Status{}, err
		case first == 0:
			all = page
		case all.Profiles == nil:
			all.Groups, all.Profiles = append(all.Groups, page.Groups...), page.Profiles
		default:
			all.Groups = append(all.Groups, page.Groups...)
			maps.Copy(all.Profiles, page.Profiles)
		}
		if answer.Next == 0 {
			return all, nil
		}
		if answer.Next <= max(first, 1) {
			return Status{}, fmt.Errorf("%w: the page of the status from group %d is followed by group %d", ErrMalformed, first, answer.Next)
		}
		first = answer.Next
	}
}
