package provider

import (
	"context"
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// spelling describes a kind of value that can be written in several ways. As a validator it refuses
// other text. As a plan modifier it ignores a change of spelling, such as after an import.
type spelling struct {
	// Completes the sentence "expected …".
	expected string
	// Returns the one spelling that is compared.
	canonical func(text string) (string, bool)
}

var (
	prefixSpelling = spelling{"a network in CIDR notation without host bits, such as 10.64.0.0/24", func(text string) (string, bool) {
		prefix, err := netip.ParsePrefix(text)
		return prefix.String(), err == nil && prefix == prefix.Masked()
	}}
	addressSpelling = spelling{"an IPv4 or IPv6 address", func(text string) (string, bool) {
		address, err := netip.ParseAddr(text)
		return address.String(), err == nil
	}}
	// The controller stores milliseconds.
	timeSpelling = spelling{"an RFC 3339 time, such as 2030-01-31T18:00:00Z", func(text string) (string, bool) {
		parsed, err := time.Parse(time.RFC3339, text)
		return strconv.FormatInt(parsed.UnixMilli(), 10), err == nil
	}}
	durationSpelling = spelling{"a duration, such as 90s, 15m, 2h or 30d", func(text string) (string, bool) {
		duration, err := parseDuration(text)
		return duration.String(), err == nil
	}}
	// Base64 from a file often ends in a newline.
	keySpelling = matching("a WireGuard public key: 44 characters of base64", `^\s*[A-Za-z0-9+/]{43}=\s*$`)

	validDuration = []validator.String{durationSpelling}
	validName     = []validator.String{matching("a name of 1 to 63 characters: a-z, 0-9 and -", `^[a-z0-9-]{1,63}$`)}
	validID       = []validator.String{idSpelling}
	idSpelling    = matching("an ID, not a name; use the id attribute of the resource or data source", `^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
)

func matching(expected, pattern string) spelling {
	compiled := regexp.MustCompile(pattern)
	return spelling{expected, func(text string) (string, bool) { return strings.TrimSpace(text), compiled.MatchString(text) }}
}

// parseDuration accepts Go's durations, and whole days.
func parseDuration(text string) (time.Duration, error) {
	if digits, isDays := strings.CutSuffix(text, "d"); isDays {
		days, err := strconv.ParseUint(digits, 10, 16)
		return time.Duration(days) * 24 * time.Hour, err
	}
	duration, err := time.ParseDuration(text)
	if duration < 0 {
		return 0, errors.New("the duration is negative")
	}
	return duration, err
}

// durationOf returns a validated duration, or 0 if it is not set.
func durationOf(value types.String) time.Duration {
	duration, _ := parseDuration(value.ValueString())
	return duration
}

// isPast returns true if a validated time is set, and not after now.
func isPast(value types.String, now time.Time) bool {
	parsed, err := time.Parse(time.RFC3339, value.ValueString())
	return err == nil && !parsed.After(now)
}

func sortedUnique(texts []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(texts)))
}

func (s spelling) isSame(a, b types.String) bool {
	first, isFirstValid := s.canonical(a.ValueString())
	second, isSecondValid := s.canonical(b.ValueString())
	return isFirstValid && isSecondValid && first == second
}

// keep returns the user's spelling of the controller's value, unless the value differs.
func (s spelling) keep(written types.String, actual string) types.String {
	if s.isSame(written, types.StringValue(actual)) {
		return written
	}
	return stringOrNull(actual)
}

func (s spelling) Description(context.Context) string         { return s.expected }
func (s spelling) MarkdownDescription(context.Context) string { return s.expected }

func (s spelling) ValidateString(_ context.Context, req validator.StringRequest, resp *validator.StringResponse) {
	if _, isValid := s.canonical(req.ConfigValue.ValueString()); isSet(req.ConfigValue) && !isValid {
		resp.Diagnostics.AddAttributeError(req.Path, "Invalid value", req.ConfigValue.String()+": expected "+s.expected)
	}
}

func (s spelling) PlanModifyString(_ context.Context, req planmodifier.StringRequest, resp *planmodifier.StringResponse) {
	if s.isSame(req.PlanValue, req.StateValue) {
		resp.PlanValue = req.StateValue
	}
}
