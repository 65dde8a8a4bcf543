package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

// query has the attributes of a data source. read leaves the result in its receiver.
type query[Q any] interface {
	*Q
	read(op operation) error
}

// dataSource adapts a query to the plugin framework.
type dataSource[Q any, P query[Q]] struct {
	name   string
	schema schema.Schema
	client *api.Client
}

func (s *dataSource[Q, P]) Metadata(_ context.Context, req datasource.MetadataRequest, resp *datasource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_" + s.name
}

func (s *dataSource[Q, P]) Schema(_ context.Context, _ datasource.SchemaRequest, resp *datasource.SchemaResponse) {
	resp.Schema = s.schema
}

func (s *dataSource[Q, P]) Configure(_ context.Context, req datasource.ConfigureRequest, _ *datasource.ConfigureResponse) {
	s.client, _ = req.ProviderData.(*api.Client)
}

func (s *dataSource[Q, P]) Read(ctx context.Context, req datasource.ReadRequest, resp *datasource.ReadResponse) {
	op, config := operation{ctx, s.client, &resp.Diagnostics}, P(new(Q))
	if !op.load(req.Config, config) {
		return
	}
	if err := config.read(op); err != nil {
		resp.Diagnostics.AddError("Cannot read the "+s.name, err.Error())
		return
	}
	resp.Diagnostics.Append(resp.State.Set(ctx, config)...)
}
