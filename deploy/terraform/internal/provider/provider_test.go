package provider

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
)

func TestEveryAttributeIsDescribedAndInTheManual(t *testing.T) {
	manual, err := os.ReadFile("../../../../docs/reference/terraform-resources.md")
	if err != nil {
		t.Fatal(err)
	}
	schemas, err := providerserver.NewProtocol6(New())().GetProviderSchema(t.Context(), &tfprotov6.GetProviderSchemaRequest{})
	if err != nil || len(schemas.Diagnostics) > 0 {
		t.Fatal(err, schemas.Diagnostics)
	}
	check := func(heading string, schema *tfprotov6.Schema) {
		_, section, _ := strings.Cut(string(manual), "# "+heading+"\n")
		section, _, _ = strings.Cut(section, "\n#")
		for _, attribute := range schema.Block.Attributes {
			if attribute.Description == "" || !strings.Contains(section, "`"+attribute.Name+"`") {
				t.Errorf("%s: %s lacks a description, or is not in the manual", heading, attribute.Name)
			}
			// A webhook's URL often contains its receiver's token.
			isSecret := slices.Contains([]string{"api_key", "secret", "install_command"}, attribute.Name) ||
				heading == "`cvlan_webhook`" && attribute.Name == "url"
			if attribute.Sensitive != isSecret {
				t.Errorf("%s: %s has sensitive = %t", heading, attribute.Name, attribute.Sensitive)
			}
		}
	}
	check("Settings", schemas.Provider)
	for _, kind := range []map[string]*tfprotov6.Schema{schemas.ResourceSchemas, schemas.DataSourceSchemas} {
		for name, schema := range kind {
			check("`"+name+"`", schema)
		}
	}
}
