package provider

import (
	"cmp"
	"context"
	"errors"
	"net/netip"

	"github.com/hashicorp/terraform-plugin-framework-validators/boolvalidator"
	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/boolplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

const (
	approvalOff = "off"
	flowLogsOff = "off"
)

type network struct {
	ID          types.String `tfsdk:"id"`
	Name        types.String `tfsdk:"name"`
	IPv4CIDR    types.String `tfsdk:"ipv4_cidr"`
	IPv6        types.Bool   `tfsdk:"ipv6"`
	IPv6CIDR    types.String `tfsdk:"ipv6_cidr"`
	SelfService types.Bool   `tfsdk:"self_service"`
	Approval    types.String `tfsdk:"approval"`
	FlowLogs    types.String `tfsdk:"flow_logs"`
}

const unlessWider = "A range that does not contain the old one replaces the network."

var replaceUnlessWider = stringplanmodifier.RequiresReplaceIf(
	func(_ context.Context, req planmodifier.StringRequest, resp *stringplanmodifier.RequiresReplaceIfFuncResponse) {
		resp.RequiresReplace = !containsRange(req.PlanValue.ValueString(), req.StateValue.ValueString())
	}, unlessWider, unlessWider)

func containsRange(outerText, innerText string) bool {
	outer, outerErr := netip.ParsePrefix(outerText)
	inner, innerErr := netip.ParsePrefix(innerText)
	return outerErr == nil && innerErr == nil && outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

func newNetwork() resource.Resource {
	cidr := func(description string) schema.StringAttribute {
		return schema.StringAttribute{
			Description: description + " A change replaces the network, unless the new range contains the old one.",
			Optional:    true, Computed: true, Validators: []validator.String{prefixSpelling},
			PlanModifiers: []planmodifier.String{keepState, prefixSpelling, replaceUnlessWider},
		}
	}
	return networkResource{&managed[network, *network]{name: "network", noun: "cvlan", resolve: resolveIn("cvlans"), schema: schema.Schema{
		Description: "A CVLAN. Import it by name.",
		Attributes: map[string]schema.Attribute{
			"id":        computedString("The network's ID."),
			"name":      nameAttribute("The name, unique in the tenant."),
			"ipv4_cidr": cidr("The IPv4 range. Default: the next free /24."),
			"ipv6_cidr": cidr("The IPv6 range, or null without IPv6."),
			"ipv6": schema.BoolAttribute{
				Description: "Whether the network has IPv6. If true, the controller chooses ipv6_cidr. A change replaces the network.",
				Optional:    true, Computed: true,
				Validators:    []validator.Bool{boolvalidator.ConflictsWith(path.MatchRoot("ipv6_cidr"))},
				PlanModifiers: []planmodifier.Bool{boolplanmodifier.UseStateForUnknown(), boolplanmodifier.RequiresReplace()},
			},
			"self_service": boolAttribute("Whether users may add their own nodes. Default: false.", false),
			"approval": schema.StringAttribute{
				Description: "The new nodes that need an administrator's approval: off (the default), users or all.",
				Optional:    true, Computed: true, Default: stringdefault.StaticString(approvalOff),
				Validators: []validator.String{stringvalidator.OneOf(approvalOff, "users", "all")},
			},
			// No default: a configuration that predates this attribute must not end the recording.
			"flow_logs": schema.StringAttribute{
				Description: "Whether connections are recorded: off, on or internet. A change needs the right to read flows. Default: unchanged.",
				Optional:    true, Computed: true, PlanModifiers: []planmodifier.String{keepState},
				Validators: []validator.String{stringvalidator.OneOf(flowLogsOff, "on", "internet")},
			},
		},
	}}}
}

func (n *network) path() string { return api.Path("cvlans", n.ID.ValueString()) }

func (n *network) store(actual api.Cvlan, err error) error {
	if err != nil {
		return err
	}
	n.ID, n.Name = types.StringValue(actual.ID), types.StringValue(actual.Name)
	n.IPv4CIDR = prefixSpelling.keep(n.IPv4CIDR, actual.IPv4CIDR)
	n.IPv6CIDR = prefixSpelling.keep(n.IPv6CIDR, actual.IPv6CIDR)
	n.IPv6, n.SelfService = types.BoolValue(actual.IPv6CIDR != ""), types.BoolValue(actual.SelfService)
	n.Approval = types.StringValue(cmp.Or(actual.Approval, approvalOff))
	n.FlowLogs = types.StringValue(cmp.Or(actual.FlowLogs, flowLogsOff))
	return nil
}

func (n *network) create(op operation) error {
	fields := api.Fields{"name": n.Name.ValueString(), "ipv4Cidr": n.IPv4CIDR.ValueString(), "ipv6Cidr": n.IPv6CIDR.ValueString()}
	if n.IPv6.ValueBool() {
		fields["ipv6Cidr"] = "auto"
	}
	var created network
	actual, err := api.Post[api.Cvlan](op, op.client, "/cvlans", fields)
	if err := created.store(actual, err); err != nil {
		return err
	}
	if n.SelfService.Equal(created.SelfService) && n.Approval.Equal(created.Approval) && !n.changesFlowLogs(&created) {
		return n.store(actual, nil)
	}
	// Only an update takes these settings. If it fails, the network must not stay behind unmanaged.
	n.ID = created.ID
	if err := n.update(op, &created); err != nil {
		return errors.Join(err, n.delete(op))
	}
	return nil
}

func (n *network) read(op operation) error {
	return n.store(api.Get[api.Cvlan](op, op.client, n.path()))
}

func (n *network) update(op operation, before *network) error {
	fields := api.Fields{"name": n.Name.ValueString(), "selfService": n.SelfService.ValueBool(), "approval": n.Approval.ValueString()}
	// An older controller refuses these fields.
	if isWidened(before.IPv4CIDR, n.IPv4CIDR) {
		fields["ipv4Cidr"] = n.IPv4CIDR.ValueString()
	}
	if isWidened(before.IPv6CIDR, n.IPv6CIDR) {
		fields["ipv6Cidr"] = n.IPv6CIDR.ValueString()
	}
	if n.changesFlowLogs(before) {
		fields["flowLogs"] = n.FlowLogs.ValueString()
	}
	return n.store(api.Patch[api.Cvlan](op, op.client, n.path(), fields))
}

func (n *network) changesFlowLogs(before *network) bool {
	return n.FlowLogs.ValueString() != "" && !n.FlowLogs.Equal(before.FlowLogs)
}

func isWidened(before, after types.String) bool {
	return !prefixSpelling.isSame(before, after) && containsRange(after.ValueString(), before.ValueString())
}

func (n *network) delete(op operation) error { return api.Delete(op, op.client, n.path()) }
