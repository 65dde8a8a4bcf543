package provider

import (
	"fmt"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-validators/listvalidator"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/boolplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/listdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

type device struct {
	ID             types.String `tfsdk:"id"`
	NetworkID      types.String `tfsdk:"network_id"`
	Name           types.String `tfsdk:"name"`
	PublicKey      types.String `tfsdk:"public_key"`
	Address        types.String `tfsdk:"address"`
	Tags           types.Set    `tfsdk:"tags"`
	Endpoints      types.List   `tfsdk:"endpoints"`
	Description    types.String `tfsdk:"description"`
	ThroughGateway types.Bool   `tfsdk:"through_gateway"`
	ExitNodeID     types.String `tfsdk:"exit_node_id"`
	IPv4           types.String `tfsdk:"ipv4"`
	IPv6           types.String `tfsdk:"ipv6"`
}

func newDevice() resource.Resource {
	return &managed[device, *device]{name: "device", noun: "node", resolve: resolveDevice, schema: schema.Schema{
		Description: "A plain WireGuard device, without the agent. Import it as NAME or NAME.NETWORK.",
		Attributes: map[string]schema.Attribute{
			"id":         computedString("The node's ID."),
			"network_id": networkIDAttribute(),
			"name":       nameAttribute("The name, unique in the network."),
			"public_key": schema.StringAttribute{
				Description: "The WireGuard public key. A change replaces the device.",
				Required:    true, Validators: []validator.String{keySpelling}, PlanModifiers: []planmodifier.String{keySpelling, replace},
			},
			"address": schema.StringAttribute{
				Description: "The requested IPv4 or IPv6 address. Default: the controller chooses one.",
				Optional:    true, Computed: true, Validators: []validator.String{addressSpelling},
				PlanModifiers: []planmodifier.String{keepState},
			},
			"tags": setAttribute("The device's tags.", validName),
			"endpoints": schema.ListAttribute{
				Description: "ADDRESS:PORT of the device's WireGuard socket, best first.",
				Optional:    true, Computed: true, ElementType: types.StringType, Default: listdefault.StaticValue(listOf(nil)),
				Validators: []validator.List{listvalidator.NoNullValues()},
			},
			"description": textAttribute("Free text, at most 1024 bytes."),
			"through_gateway": schema.BoolAttribute{
				Description: "Whether the gateway is the device's only peer. Default: true if the network has a gateway.",
				Optional:    true, Computed: true, PlanModifiers: []planmodifier.Bool{boolplanmodifier.UseStateForUnknown()},
			},
			"exit_node_id": schema.StringAttribute{
				Description: "The ID of the exit node for the device's internet traffic.",
				Optional:    true, Validators: validID,
			},
			"ipv4": computedString("The resulting IPv4 address."),
			"ipv6": computedString("The resulting IPv6 address, or null."),
		},
	}}
}

func resolveDevice(op operation, name string) (map[string]string, error) {
	node, err := api.Get[api.Node](op, op.client, api.Path("nodes", name))
	if err == nil && !node.IsDevice() {
		err = fmt.Errorf("node %q is not a plain WireGuard device; import a machine as cvlan_machine", name)
	}
	return map[string]string{"id": node.ID}, err
}

// plan changes the address only if the device has the requested one in neither family.
func (d *device) plan(_ operation, prior *device) (path.Paths, error) {
	if addressSpelling.isSame(d.Address, prior.IPv4) || addressSpelling.isSame(d.Address, prior.IPv6) {
		d.Address = prior.Address
	} else {
		d.IPv4, d.IPv6 = types.StringUnknown(), types.StringUnknown()
	}
	return nil, nil
}

func (d *device) path() string { return api.Path("nodes", d.ID.ValueString()) }

// fields returns the settings that differ from prior, or all of them for an empty prior.
func (d *device) fields(prior *device) api.Fields {
	fields := api.Fields{"name": d.Name.ValueString(), "description": d.Description.ValueString(), "tags": stringsOf(d.Tags)}
	if !d.Endpoints.Equal(prior.Endpoints) {
		fields["endpoints"] = stringsOf(d.Endpoints)
	}
	if isSet(d.Address) && !d.Address.Equal(prior.Address) {
		fields["address"] = d.Address.ValueString()
	}
	if isSet(d.ThroughGateway) && !d.ThroughGateway.Equal(prior.ThroughGateway) {
		fields["throughGateway"] = d.ThroughGateway.ValueBool()
	}
	if !d.ExitNodeID.Equal(prior.ExitNodeID) {
		fields["exit"] = d.ExitNodeID.ValueString()
	}
	return fields
}

func (d *device) store(actual api.Node, err error) error {
	if err != nil {
		return err
	}
	d.ID, d.NetworkID, d.Name = types.StringValue(actual.ID), types.StringValue(actual.CvlanID), types.StringValue(actual.Name)
	d.PublicKey, d.Description = keySpelling.keep(d.PublicKey, actual.WgPublicKey), types.StringValue(actual.Description)
	d.Tags, d.Endpoints = setOf(actual.Tags), listOf(actual.Endpoints)
	d.ThroughGateway, d.ExitNodeID = types.BoolValue(actual.ThroughGateway), stringOrNull(actual.ExitID)
	d.IPv4, d.IPv6 = types.StringValue(actual.IPv4), stringOrNull(actual.IPv6)
	if strings.Contains(d.Address.ValueString(), ":") {
		d.Address = addressSpelling.keep(d.Address, actual.IPv6)
	} else {
		d.Address = d.IPv4
	}
	return nil
}

func (d *device) create(op operation) error {
	fields := d.fields(&device{})
	fields["cvlan"], fields["wgPublicKey"] = d.NetworkID.ValueString(), strings.TrimSpace(d.PublicKey.ValueString())
	return d.store(api.Post[api.Node](op, op.client, "/nodes", fields))
}

func (d *device) read(op operation) error {
	return d.store(api.Get[api.Node](op, op.client, d.path()))
}

func (d *device) update(op operation, prior *device) error {
	return d.store(api.Patch[api.Node](op, op.client, d.path(), d.fields(prior)))
}

func (d *device) delete(op operation) error { return api.Delete(op, op.client, d.path()) }
