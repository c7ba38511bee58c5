package wire

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func received(t require.TestingT, sent error) error {
	r, err := ParseClientResponse(AppendClientError(nil, 9, sent))
	require.NoError(t, err)
	return r.Err
}

func TestKindOfAnErrorArrivesWhateverItsTextAndChangesNothingElse(t *testing.T) {
	texts := rapid.OneOf(rapid.String(), rapid.SampledFrom([]string{"is ahead of the cluster", "raise group 1 first"}))
	rapid.Check(t, func(t *rapid.T) {
		kind := rapid.SampledFrom([]Kind{KindQuarantined, KindOtherApplication, KindMemberUnreachable, "of_a_later_release"}).Draw(t, "kind")
		sentinel := rapid.SampledFrom([]error{ErrRollback, ErrUpgrade, ErrBehind, ErrUnknown}).Draw(t, "error")
		cause := errors.New(texts.Draw(t, "text"))
		plain, marked := received(t, fmt.Errorf("%w: %w", sentinel, cause)), received(t, fmt.Errorf("%w: %w", sentinel, kind.Mark(cause)))
		require.Equal(t, kind, KindOf(errors.Join(ErrBusy, fmt.Errorf("server 2: %w", marked))))
		require.EqualError(t, marked, plain.Error())
		require.Equal(t, CodeOf(plain), CodeOf(marked))
		require.ErrorAs(t, marked, new(*RemoteError))
	})
}

func TestKindsOfAStatusArriveAndOverruleItsTexts(t *testing.T) {
	var sent, got ClientStatus
	for _, problem := range []error{
		KindStoreDamaged.Mark(errors.New("reworded \xff")), errors.New("the application mentions oarlock bootstrap"),
		fmt.Errorf("wrapped: %w", KindCannotOpen(7).Mark(ErrBusy)),
	} {
		sent.Troubles = append(sent.Troubles, sent.Kinds.Add(problem))
	}
	message, err := AppendClientValue(nil, 9, sent)
	require.NoError(t, err)
	response, err := ParseClientResponse(message)
	require.NoError(t, err)
	require.NoError(t, response.ClientValue(&got))
	got.InferKinds()
	for i, want := range []Kind{KindStoreDamaged, "", KindCannotOpen(7)} {
		require.Equal(t, want, got.Kinds.Of(got.Troubles[i]))
	}
}

func TestErrorsOfThePreviousReleaseGetTheirKinds(t *testing.T) {
	for _, c := range []struct {
		sentinel error
		text     string
		want     Kind
	}{
		{ErrRollback, "the backup (entry 9, term 2, cluster time 1s) is ahead of the cluster (entry 3, term 1, cluster time 0s): try again", KindBackupAhead},
		{ErrRollback, `the backup was made by application "a", but the cluster runs "b": use another backup`, KindOtherApplication},
		{ErrUpgrade, "group 5 cannot rise to level 2: group 1 has not reached that level on server 3: raise group 1 first", KindDefaultGroupFirst},
		{ErrUpgrade, "group 1 cannot be finalized: server 3: it is unreachable or has stopped: start it, or remove it from the group", KindMemberUnreachable},
		{ErrNoLeader, "this server is quarantined while its state is replaced with that of server 2", KindQuarantined},
		{ErrUpgrade, "group 1 cannot be finalized: server 3: its program lacks version 2", ""},
		{ErrRejected, "this server is quarantined, and is ahead of the cluster", ""},
		{ErrQuery, "this server is quarantined", ""},
	} {
		require.Equal(t, c.want, KindOf(received(t, fmt.Errorf("%w: %s", c.sentinel, c.text))), c.text)
	}
}

func TestStatusOfThePreviousReleaseGetsItsKinds(t *testing.T) {
	s := ClientStatus{
		Troubles: []string{
			"the store is damaged; the server replaces it at its next start: a wrong checksum",
			"all listed servers are empty: if they had data, mount their disks; to begin a new cluster, run `oarlock bootstrap a:1`",
			"cannot open group 4294967297: too many open files; the server keeps trying, also for other shards that fail",
			"cannot erase group 4294967297: input/output error",
		},
		Notes:          []string{"a rollback could not confirm that Restore has emptied the state machine before a backup's entries", "a slow disk"},
		RestoreReports: []string{"the cluster was restored", "a backup was restored without state.Old, which had 1 element in group 1"},
		Groups: []ClientGroup{
			{Checks: &CheckStatus{ReplayDiffers: "this program has refused commands because they write to a table that is not active yet"}},
			{Checks: &CheckStatus{ReplayDiffers: "a command or an initial value has changed"}},
			{},
		},
	}
	s.InferKinds()
	require.Equal(t, Kinds{
		{KindStoreDamaged, s.Troubles[0]},
		{KindNeedsBootstrap, s.Troubles[1]},
		{KindCannotOpen(4294967297), s.Troubles[2]},
		{KindMaybeNotEmpty, s.Notes[0]},
		{KindDroppedData, s.RestoreReports[1]},
	}, s.Kinds)
	require.Equal(t, KindEarlyWrites, s.Groups[0].Checks.ReplayKind)
	require.Empty(t, s.Groups[1].Checks.ReplayKind)
}
