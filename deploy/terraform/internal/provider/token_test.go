package provider

import (
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/types"
)

func TestATokenIsReplacedOnlyIfUnusedOrOnRequest(t *testing.T) {
	now, none, one := time.Unix(1e9, 0), types.Int64Value(0), types.Int64Value(1)
	for _, test := range []struct {
		status      string
		uses        types.Int64
		maxUses     int64
		renewBefore string
		isDue       bool
	}{
		{"active", none, 1, "", false},
		{"active", none, 1, "59m", false},
		{"active", none, 1, "1h", true},
		{"expired", none, 1, "", true},
		{"deleted", none, 1, "", true},
		{"used_up", one, 1, "2h", false},
		{"expired", one, 1, "2h", false},
		{"deleted", one, 1, "2h", false},
		{"deleted", types.Int64Null(), 1, "2h", false},
		{"expired", one, 5, "", false},
		{"used_up", types.Int64Value(5), 5, "", false},
		{"active", one, 5, "59m", false},
		{"active", one, 5, "2h", true},
		{"deleted", one, 5, "1m", true},
		{"used_up", types.Int64Value(5), 5, "1m", true},
	} {
		token := token{
			Status: types.StringValue(test.status), Uses: test.uses, MaxUses: types.Int64Value(test.maxUses),
			RenewBefore: stringOrNull(test.renewBefore), ExpiresAt: types.StringValue(now.Add(time.Hour).Format(time.RFC3339)),
		}
		if token.isDue(now) != test.isDue {
			t.Errorf("%+v", test)
		}
	}
}
