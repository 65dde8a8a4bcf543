package provider

import (
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/types"
)

func TestSpellingsAreComparedByMeaning(t *testing.T) {
	for _, test := range []struct {
		spelling             spelling
		value, same, another string
		invalid              []string
	}{
		{prefixSpelling, "fd00:1::/64", "FD00:0001:0::/64", "fd00:1::/63", []string{"auto", "10.0.0.1/24", ""}},
		{addressSpelling, "fd00::9", "fd00:0::09", "fd00::90", []string{"10.0.0.9/32"}},
		{timeSpelling, "2030-01-01T00:00:00Z", "2030-01-01T02:00:00.0004+02:00", "2030-01-01T00:00:00.001Z", []string{"2030-01-01"}},
		{durationSpelling, "2d", "48h0m0s", "2h", []string{"-1h", "-1d", "1", "1.5d", "999999d"}},
		{lifetimeSpelling, "366d", "8784h", "1m", []string{"59s", "367d"}},
		{selectorSpelling, "any+10.0.0.7/32", "any + 10.0.0.7", "any", []string{"web", "tag:a+web", ""}},
	} {
		written := types.StringValue(test.same)
		if kept := test.spelling.keep(written, test.value); kept != written {
			t.Errorf("%s became %s", written, kept)
		}
		if kept := test.spelling.keep(written, test.another); kept.ValueString() != test.another {
			t.Errorf("%s hides the change to %s", written, test.another)
		}
		for _, text := range test.invalid {
			if _, isValid := test.spelling.canonical(text); isValid {
				t.Errorf("%q is accepted as %s", text, test.spelling.expected)
			}
		}
	}
}

func TestPortsAndSelectorsAreComparedByMeaning(t *testing.T) {
	ids := strings.NewReplacer("group:web", "group:1", "node:db.office", "node:2", "node:db", "node:2")
	isSameEnd := func(a, b []string) bool {
		isSame, _ := isSameSelectors(a, b, func(term string) (string, error) { return ids.Replace(term), nil })
		return isSame
	}
	for _, test := range []struct {
		compare func(a, b []string) bool
		a, b    string
		isSame  bool
	}{
		{isSamePorts, "443 80-90 udp", "udp/1-65535 tcp/080-90 tcp/443-443 443", true},
		{isSamePorts, "443", "udp/443", false},
		{isSamePorts, "80-90", "80 90", false},
		{isSamePorts, "tcp udp", "all", false},
		{isSameEnd, "subnet:FD00::1 10.0.0.7", "10.0.0.7/32 subnet:fd00::1/128", true},
		{isSameEnd, "group:1+tag:eu node:db.office", "node:db tag:eu+group:web", true},
		{isSameEnd, "group:1+tag:eu", "group:1 tag:eu", false},
		{isSameEnd, "subnet:10.0.0.7", "10.0.0.7", false},
		{isSameEnd, "node:db", "node:3", false},
	} {
		if test.compare(strings.Fields(test.a), strings.Fields(test.b)) != test.isSame {
			t.Errorf("%q and %q: same should be %t", test.a, test.b, test.isSame)
		}
	}
}
