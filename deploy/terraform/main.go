// The Terraform and OpenTofu provider for CVLAN. Its manual is docs/terraform.md.
package main

import (
	"context"
	"log"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"

	"cvlan.invalid/terraform-provider-cvlan/internal/provider"
)

// The provider is in no registry. RFC 2606 reserves .invalid, so no third party can serve this address.
const address = "cvlan.invalid/cvlan/cvlan"

func main() {
	options := providerserver.ServeOpts{Address: address}
	if err := providerserver.Serve(context.Background(), provider.New, options); err != nil {
		log.Fatal(err)
	}
}
