package provider

import (
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/types"
)

func TestOnlyAnEditReplacesANetwork(t *testing.T) {
	parse := func(ranges string) *network {
		ipv4, ipv6, hasIPv6 := strings.Cut(ranges, " ")
		return &network{IPv4CIDR: stringOrNull(ipv4), IPv6CIDR: stringOrNull(ipv6), IPv6: types.BoolValue(hasIPv6)}
	}
	const narrow = "10.0.0.0/24"
	const wide = "10.0.0.0/22"
	const other = "10.9.0.0/24"
	const dual = narrow + " fd00::/64"
	for _, row := range []struct{ stored, actual, planned, want string }{
		{narrow, wide, narrow, `ipv4_cidr = "10.0.0.0/22"`},
		{narrow, wide, "10.0.0.0/23", `ipv4_cidr = "10.0.0.0/22"`},
		{narrow, other, narrow, `ipv4_cidr = "10.9.0.0/24"`},
		{dual, narrow + " fd00::/56", dual, `ipv6_cidr = "fd00::/56"`},
		{dual, narrow, dual, "ipv6_cidr = null"},
		{dual, narrow, narrow + " auto", "ipv6 = false"},
		{narrow, dual, narrow, "ipv6 = true"},
		{narrow, wide, wide, ""},
		{narrow, wide, other, ""},
		{narrow, wide, wide + " auto", ""},
		{wide, narrow, wide, ""},
		{wide, wide, narrow, ""},
		{"", dual, narrow, ""},
	} {
		former := formerRanges{}.with(parse(row.stored), parse(row.actual))
		if got := former.missedSetting(parse(row.actual), parse(row.planned)); got != row.want {
			t.Errorf("%+v: got %q", row, got)
		}
	}
}
