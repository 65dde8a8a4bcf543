package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

type group struct {
	ID          types.String `tfsdk:"id"`
	Name        types.String `tfsdk:"name"`
	Description types.String `tfsdk:"description"`
}

func newGroup() resource.Resource {
	return &managed[group, *group]{name: "group", noun: "group", resolve: resolveIn("groups"), schema: schema.Schema{
		Description: "A group of nodes and users, without its members. Import it by name.",
		Attributes: map[string]schema.Attribute{
			"id":          computedString("The group's ID."),
			"name":        nameAttribute("The name, unique in the tenant."),
			"description": textAttribute("Free text, at most 1024 bytes."),
		},
	}}
}

func (g *group) path() string { return api.Path("groups", g.ID.ValueString()) }

func (g *group) fields() api.Fields {
	return api.Fields{"name": g.Name.ValueString(), "description": g.Description.ValueString()}
}

func (g *group) store(actual api.Group, err error) error {
	if err == nil {
		*g = group{types.StringValue(actual.ID), types.StringValue(actual.Name), types.StringValue(actual.Description)}
	}
	return err
}

func (g *group) create(op operation) error {
	return g.store(api.Post[api.Group](op, op.client, "/groups", g.fields()))
}

func (g *group) read(op operation) error {
	return g.store(api.Get[api.Group](op, op.client, g.path()))
}

func (g *group) update(op operation, _ *group) error {
	return g.store(api.Patch[api.Group](op, op.client, g.path(), g.fields()))
}

func (g *group) delete(op operation) error { return api.Delete(op, op.client, g.path()) }
