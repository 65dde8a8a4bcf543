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
				Description: "The WireGuard public key. An edit changes the key in place. A key that was replaced outside Terraform stays.",
				Required:    true, Validators: []validator.String{keySpelling}, PlanModifiers: []planmodifier.String{keySpelling},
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
func (d *device) plan(op operation, prior *device) (path.Paths, error) {
	if addressSpelling.isSame(d.Address, prior.IPv4) || addressSpelling.isSame(d.Address, prior.IPv6) {
		d.Address = prior.Address
	} else {
		d.IPv4, d.IPv6 = types.StringUnknown(), types.StringUnknown()
	}
	if d.NetworkID.Equal(prior.NetworkID) {
		return nil, nil
	}
	actual, err := api.Get[api.Node](op, op.client, prior.path())
	if api.IsNotFound(err, "node") {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return nil, d.checkReplacement(prior, actual)
}

// checkReplacement refuses to create the device again with a revoked key.
func (d *device) checkReplacement(prior *device, actual api.Node) error {
	if actual.Status == "disabled" {
		return fmt.Errorf("device %q is disabled, and a new network_id would create it enabled; enable or delete it first", actual.Name)
	}
	if keySpelling.isSame(d.PublicKey, prior.PublicKey) && !d.hasKeyOf(actual) {
		return fmt.Errorf("the key of device %q was replaced outside Terraform, and a new network_id would install the old one; "+
			"set public_key to %q", actual.Name, actual.WgPublicKey)
	}
	return nil
}

func (d *device) hasKeyOf(actual api.Node) bool {
	return keySpelling.isSame(d.PublicKey, types.StringValue(actual.WgPublicKey))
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
	// The state keeps the last configured key, so that only an edit plans a change. Repairing drift
	// would reinstall a key that an administrator revoked.
	if !isSet(d.PublicKey) {
		d.PublicKey = types.StringValue(actual.WgPublicKey)
	}
	d.Description = types.StringValue(actual.Description)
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
	actual, err := api.Get[api.Node](op, op.client, d.path())
	if api.IsNotFound(err, "node") {
		op.diagnostics.AddWarning("The device was deleted outside Terraform", fmt.Sprintf(
			"An apply creates device %s again with the configured key. If it was lost or stolen, remove its block.", d.Name))
	} else if err == nil && isSet(d.PublicKey) && !d.hasKeyOf(actual) {
		op.diagnostics.AddWarning("The device's key was replaced outside Terraform", fmt.Sprintf(
			"Device %q keeps its new key. Set public_key to %q.", actual.Name, actual.WgPublicKey))
	}
	return d.store(actual, err)
}

// installKey skips a key that the device has, because the request also records a new WireGuard file.
func (d *device) installKey(op operation) error {
	actual, err := api.Get[api.Node](op, op.client, d.path())
	if err != nil || d.hasKeyOf(actual) {
		return err
	}
	return api.Put(op, op.client, d.path()+"/config", api.Fields{"wgPublicKey": strings.TrimSpace(d.PublicKey.ValueString())})
}

func (d *device) update(op operation, prior *device) error {
	// The key comes first, so that a refused edit does not leave the old key valid.
	if !keySpelling.isSame(d.PublicKey, prior.PublicKey) {
		if err := d.installKey(op); err != nil {
			return err
		}
	}
	return d.store(api.Patch[api.Node](op, op.client, d.path(), d.fields(prior)))
}

func (d *device) delete(op operation) error { return api.Delete(op, op.client, d.path()) }
