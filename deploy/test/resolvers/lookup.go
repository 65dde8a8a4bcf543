// Prints the IPv4 result of Go's own resolver for each argument, in the format of lookup.c.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
)

func lookup(name string) any {
	results, err := (&net.Resolver{PreferGo: true}).LookupIP(context.Background(), "ip", name)
	var dnsError *net.DNSError
	if errors.As(err, &dnsError) && dnsError.IsNotFound {
		return "NXDOMAIN"
	} else if err != nil {
		return "FAILED"
	}
	var addresses []net.IP
	for _, address := range results {
		if address.To4() != nil {
			addresses = append(addresses, address)
		}
	}
	if len(addresses) == 1 {
		return addresses[0]
	}
	return len(addresses)
}

func main() {
	for _, name := range os.Args[1:] {
		fmt.Println(name, lookup(name))
	}
}
