// Package provider has the resources and data sources. Each is one file, and one line in this file.
package provider

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/provider"
	"github.com/hashicorp/terraform-plugin-framework/provider/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

const defaultTimeout = time.Minute

type cvlanProvider struct{}

type settings struct {
	URLs    types.List   `tfsdk:"urls"`
	CAPin   types.String `tfsdk:"ca_pin"`
	Tenant  types.String `tfsdk:"tenant"`
	APIKey  types.String `tfsdk:"api_key"`
	Timeout types.String `tfsdk:"timeout"`
}

// New returns the provider.
func New() provider.Provider { return cvlanProvider{} }

func (cvlanProvider) Resources(context.Context) []func() resource.Resource {
	return []func() resource.Resource{
		newDevice,
		newGroup,
		newGroupMember,
		newMachine,
		newNetwork,
		newRoute,
		newRule,
		newToken,
		newWebhook,
	}
}

func (cvlanProvider) DataSources(context.Context) []func() datasource.DataSource {
	return []func() datasource.DataSource{
		newNodeSource,
		newNodesSource,
	}
}

func (cvlanProvider) Metadata(_ context.Context, _ provider.MetadataRequest, resp *provider.MetadataResponse) {
	resp.TypeName = "cvlan"
}

func (cvlanProvider) Schema(_ context.Context, _ provider.SchemaRequest, resp *provider.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "Manages one tenant of a CVLAN cluster.",
		Attributes: map[string]schema.Attribute{
			"urls": schema.ListAttribute{
				Description: "The controllers, in order of preference. Default: CVLAN_URL, separated by commas.",
				Optional:    true, ElementType: types.StringType,
			},
			"ca_pin": schema.StringAttribute{
				Description: "The pin of the cluster's CA: sha256: and 64 hex digits. Default: CVLAN_CA_PIN. Without a pin, the system's CAs are trusted.",
				Optional:    true,
			},
			"tenant": schema.StringAttribute{
				Description: "The tenant's name or ID. Default: CVLAN_TENANT.",
				Optional:    true,
			},
			"api_key": schema.StringAttribute{
				Description: "An API key with the role member or tenantadmin. Default: CVLAN_API_KEY.",
				Optional:    true, Sensitive: true,
			},
			"timeout": schema.StringAttribute{
				Description: "How long a request is retried while no controller can serve it. Default: 1m.",
				Optional:    true, Validators: validDuration,
			},
		},
	}
}

func (cvlanProvider) Configure(ctx context.Context, req provider.ConfigureRequest, resp *provider.ConfigureResponse) {
	// Falling back to the environment for an unknown value could select another cluster.
	if !req.Config.Raw.IsFullyKnown() {
		resp.Diagnostics.AddError("Cannot configure the provider",
			"a setting depends on a resource that does not exist yet; create that resource first, with -target")
		return
	}
	var given settings
	if resp.Diagnostics.Append(req.Config.Get(ctx, &given)...); resp.Diagnostics.HasError() {
		return
	}
	client, err := given.newClient()
	if err != nil {
		resp.Diagnostics.AddError("Cannot configure the provider", err.Error())
		return
	}
	resp.ResourceData, resp.DataSourceData = client, client
}

func (s settings) newClient() (*api.Client, error) {
	var missing []string
	setting := func(value, attribute, variable string) string {
		if value == "" {
			value = os.Getenv(variable)
		}
		if value == "" {
			missing = append(missing, attribute+" or "+variable)
		}
		return value
	}
	config := api.Config{
		URLs:    strings.Split(setting(strings.Join(stringsOf(s.URLs), ","), "urls", "CVLAN_URL"), ","),
		CAPin:   cmp.Or(s.CAPin.ValueString(), os.Getenv("CVLAN_CA_PIN")),
		Tenant:  setting(s.Tenant.ValueString(), "tenant", "CVLAN_TENANT"),
		APIKey:  setting(s.APIKey.ValueString(), "api_key", "CVLAN_API_KEY"),
		Timeout: defaultTimeout,
	}
	if len(missing) > 0 {
		return nil, fmt.Errorf("set %s", strings.Join(missing, ", and "))
	}
	if !s.Timeout.IsNull() {
		config.Timeout = durationOf(s.Timeout)
	}
	return api.New(config)
}
