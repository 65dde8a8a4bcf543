package provider

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

const (
	formerRangesKey = "former_ranges"
	formerRangesMax = 32
)

// networkResource never replaces a network in order to undo a change of its ranges outside Terraform,
// because that would delete its devices and tokens.
type networkResource struct {
	*managed[network, *network]
}

// formerRanges were replaced outside Terraform. The zero prefix stands for a network without IPv6.
// They are kept in the private state, because a plan sees only the refreshed attributes.
type formerRanges []netip.Prefix

func (r networkResource) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	r.managed.Read(ctx, req, resp)
	op := operation{ctx, r.client, &resp.Diagnostics}
	var before, after network
	if resp.State.Raw.IsNull() || !op.load(req.State, &before) || !op.load(resp.State, &after) {
		return
	}
	former := r.loadFormer(op, req.Private).with(&before, &after)
	if len(former) == 0 {
		return
	}
	if encoded, err := json.Marshal(former); !r.failed(op, "read", err) {
		resp.Diagnostics.Append(resp.Private.SetKey(ctx, formerRangesKey, encoded)...)
	}
}

func (r networkResource) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	op := operation{ctx, r.client, &resp.Diagnostics}
	var actual, planned network
	if req.State.Raw.IsNull() || req.Plan.Raw.IsNull() || !op.load(req.State, &actual) || !op.load(req.Plan, &planned) {
		return
	}
	if setting := r.loadFormer(op, req.Private).missedSetting(&actual, &planned); setting != "" {
		r.failed(op, "plan", fmt.Errorf("the ranges of network %s were changed outside Terraform, and this configuration would "+
			"replace it with its devices and tokens; set %s, or taint the network to replace it", actual.Name, setting))
	}
}

type privateState interface {
	GetKey(ctx context.Context, key string) ([]byte, diag.Diagnostics)
}

func (r networkResource) loadFormer(op operation, private privateState) (former formerRanges) {
	encoded, diagnostics := private.GetKey(op, formerRangesKey)
	op.diagnostics.Append(diagnostics...)
	if len(encoded) > 0 {
		r.failed(op, "read", json.Unmarshal(encoded, &former))
	}
	return former
}

// prefixOf returns the zero prefix for a value that is not set.
func prefixOf(value types.String) netip.Prefix {
	prefix, _ := netip.ParsePrefix(value.ValueString())
	return prefix
}

// with adds the ranges that a refresh has replaced.
func (f formerRanges) with(before, after *network) formerRanges {
	// An import starts without ranges.
	if before.IPv4CIDR.IsNull() {
		return f
	}
	if old := prefixOf(before.IPv4CIDR); old != prefixOf(after.IPv4CIDR) {
		f = append(f, old)
	}
	if old := prefixOf(before.IPv6CIDR); old != prefixOf(after.IPv6CIDR) {
		f = append(f, old)
	}
	return f[max(0, len(f)-formerRangesMax):]
}

// missedSetting returns the line that an outdated configuration needs, or "".
func (f formerRanges) missedSetting(actual, planned *network) string {
	isOutdated := func(actual, planned types.String) bool {
		return !containsRange(planned.ValueString(), actual.ValueString()) && slices.ContainsFunc(f, prefixOf(planned).Overlaps)
	}
	wantsIPv6 := planned.IPv6.ValueBool()
	wasAsPlanned := func(former netip.Prefix) bool { return !former.Addr().Is4() && former.IsValid() == wantsIPv6 }
	switch {
	case isOutdated(actual.IPv4CIDR, planned.IPv4CIDR):
		return "ipv4_cidr = " + actual.IPv4CIDR.String()
	case isOutdated(actual.IPv6CIDR, planned.IPv6CIDR) && actual.IPv6CIDR.IsNull():
		return "ipv6_cidr = null"
	case isOutdated(actual.IPv6CIDR, planned.IPv6CIDR):
		return "ipv6_cidr = " + actual.IPv6CIDR.String()
	case wantsIPv6 != actual.IPv6.ValueBool() && slices.ContainsFunc(f, wasAsPlanned):
		return "ipv6 = " + actual.IPv6.String()
	}
	return ""
}
