package node

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNewClusterNeedsANameThatCanBeTypedAsItIsRead(t *testing.T) {
	for _, name := range []string{"shop", "my shop/eu-1", "caf\u00e9", "\u5546\u5e97", "\u0926\u0941\u0915\u093e\u0928", "\ud55c"} {
		require.NoError(t, CheckNewClusterName(name))
	}
	for reason, names := range map[string][]string{
		"invisible":  {"\ufeffshop", "sh\u200bop", "shop\r", " shop", "shop ", "my\u00a0shop", "sh\u00adop", "shop\u3164", "shop\ufe0f"},
		"decomposed": {"cafe\u0301", "\u1112\u1161\u11ab"},
		"not UTF-8":  {"caf\xe9"},
	} {
		for _, name := range names {
			require.ErrorContains(t, CheckNewClusterName(name), reason, "%+q", name)
		}
	}
}
