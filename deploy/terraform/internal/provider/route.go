package provider

import (
	"errors"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

type route struct {
	ID          types.String `tfsdk:"id"`
	Prefix      types.String `tfsdk:"prefix"`
	LocalPrefix types.String `tfsdk:"local_prefix"`
	NodeID      types.String `tfsdk:"node_id"`
	Masquerade  types.Bool   `tfsdk:"masquerade"`
	Inbound     types.Bool   `tfsdk:"inbound"`
	Description types.String `tfsdk:"description"`
}

func newRoute() resource.Resource {
	return &managed[route, *route]{name: "route", noun: "route", resolve: resolveRoute, schema: schema.Schema{
		Description: "A route through a subnet router or an exit node. Import it by prefix, or by ID if several routes have the prefix.",
		Attributes: map[string]schema.Attribute{
			"id": computedString("The route's ID."),
			"prefix": schema.StringAttribute{
				Description: "The subnet. 0.0.0.0/0 or ::/0 makes the machine an exit node. A change replaces the route.",
				Required:    true, Validators: []validator.String{prefixSpelling},
				PlanModifiers: []planmodifier.String{prefixSpelling, replace},
			},
			"local_prefix": schema.StringAttribute{
				Description: "The subnet's own addresses, which the router translates 1:1 to prefix. A change replaces the route.",
				Optional:    true, Validators: []validator.String{prefixSpelling},
				PlanModifiers: []planmodifier.String{prefixSpelling, replace},
			},
			"node_id": schema.StringAttribute{
				Description: "The ID of the machine that forwards the packets. It can change within one network.",
				Required:    true, Validators: validID,
			},
			"masquerade":  boolAttribute("Whether packets are source-NATed to the router's address in the subnet. Default: true.", true),
			"inbound":     boolAttribute("Whether hosts in the subnet may open connections to machines. Default: false.", false),
			"description": textAttribute("Free text, at most 1024 bytes."),
		},
	}}
}

func resolveRoute(op operation, name string) (map[string]string, error) {
	found, err := api.Get[api.Route](op, op.client, api.Path("routes", name))
	if found.State == "offered" {
		err = errors.New("the machine advertises this route, but it is not approved; approve it first")
	}
	return map[string]string{"id": found.ID}, err
}

func (r *route) path() string { return api.Path("routes", r.ID.ValueString()) }

func (r *route) fields() api.Fields {
	return api.Fields{
		"via": r.NodeID.ValueString(), "description": r.Description.ValueString(),
		"masquerade": r.Masquerade.ValueBool(), "inbound": r.Inbound.ValueBool(),
	}
}

func (r *route) store(actual api.Route, err error) error {
	if err != nil {
		return err
	}
	r.ID, r.NodeID = types.StringValue(actual.ID), types.StringValue(actual.ViaID)
	r.Prefix, r.Description = prefixSpelling.keep(r.Prefix, actual.Prefix), types.StringValue(actual.Description)
	r.Masquerade, r.Inbound = types.BoolValue(actual.Masquerade), types.BoolValue(actual.Inbound)
	switch {
	case actual.LocalPrefix != "":
		r.LocalPrefix = prefixSpelling.keep(r.LocalPrefix, actual.LocalPrefix)
	case !r.LocalPrefix.IsNull():
		// A route without translation has its prefix as its local prefix.
		r.LocalPrefix = prefixSpelling.keep(r.LocalPrefix, actual.Prefix)
	}
	return nil
}

func (r *route) create(op operation) error {
	fields := r.fields()
	fields["prefix"] = r.Prefix.ValueString()
	if !r.LocalPrefix.IsNull() {
		fields["localPrefix"] = r.LocalPrefix.ValueString()
	}
	return r.store(api.Post[api.Route](op, op.client, "/routes", fields))
}

func (r *route) read(op operation) error {
	return r.store(api.Get[api.Route](op, op.client, r.path()))
}

func (r *route) update(op operation, _ *route) error {
	return r.store(api.Patch[api.Route](op, op.client, r.path(), r.fields()))
}

func (r *route) delete(op operation) error { return api.Delete(op, op.client, r.path()) }
