package apply

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
)

// Reporter is a layer that shows an operator its rows and its usage (design/operations.md#rows). Its methods change
// no replicated state, and run no code of the application.
type Reporter interface {
	// Reports tells whether the other methods may be called. It never changes.
	Reports() bool
	// Rows returns at most r.Limit rows, and ends the page once they have wire.PageBytes.
	Rows(r wire.RowsRequest) (wire.ClientRows, error)
	Usage() (wire.Usage, error)
}

// Reports tells whether the machine is a Reporter. It is safe for concurrent use.
func (a *Applier) Reports() bool {
	reporter, ok := a.machine.(Reporter)
	return ok && reporter.Reports()
}

// Rows returns a page of stored rows. It fails whenever a query would be refused.
func (a *Applier) Rows(r wire.RowsRequest) (page wire.ClientRows, err error) {
	a.stateMu.RLock()
	defer a.stateMu.RUnlock()
	if err := a.queryRefusal(); err != nil || !a.Reports() {
		return page, err
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: %w", wire.ErrQuery, err) // A repetition would fail too.
		}
	}()
	defer panics.Recover(func() string { return "read the rows of " + r.Table }, &err)
	r.Limit = min(r.Limit, wire.PageRowsMax)
	return a.machine.(Reporter).Rows(r)
}
