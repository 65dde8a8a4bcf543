# Adds to the manual's example the other resources and attributes, in spellings that the controller does not return.

variable "edited" {
  default = false
}

locals {
  suffix = var.edited ? "-2" : ""
}

resource "cvlan_network" "lab" {
  name         = "lab${local.suffix}"
  ipv4_cidr    = var.edited ? "10.80.0.0/22" : "10.80.0.0/24"
  ipv6_cidr    = "FD00:0055:0::/64"
  self_service = !var.edited
  approval     = "users"
  flow_logs    = var.edited ? "internet" : "on"
}

resource "cvlan_device" "printer" {
  network_id  = cvlan_network.lab.id
  name        = "printer${local.suffix}"
  public_key  = "${base64sha256("printer")}\n"
  address     = var.edited ? "FD00:55::0A" : "FD00:55::09"
  tags        = var.edited ? [] : ["second", "first"]
  endpoints   = var.edited ? [] : ["192.0.2.9:51820", "[2001:DB8::0:1]:51820"]
  description = "Zweiter Stock, \"Süd\""
}

resource "cvlan_device" "phone" {
  network_id   = cvlan_network.office.id
  name         = "phone"
  public_key   = base64sha256("phone")
  address      = var.edited ? "10.64.0.78" : "10.64.0.77"
  exit_node_id = var.edited ? null : cvlan_route.exit.node_id
}

resource "cvlan_route" "exit" {
  prefix      = "0.0.0.0/0"
  node_id     = data.cvlan_node.web.id
  description = "exit${local.suffix}"
}

resource "cvlan_route" "six" {
  prefix     = "FD00:0077::/64"
  node_id    = data.cvlan_node.web.id
  masquerade = var.edited
  inbound    = !var.edited
}

resource "cvlan_group" "staff" {
  name        = "staff${local.suffix}"
  description = var.edited ? null : "All employees"
}

resource "cvlan_group_member" "ada" {
  group_id = cvlan_group.staff.id
  user     = "ada"
}

resource "cvlan_group_member" "device" {
  group_id = cvlan_group.staff.id
  node_id  = var.edited ? cvlan_device.phone.id : cvlan_device.printer.id
}

resource "cvlan_rule" "print" {
  name      = "print${local.suffix}"
  deny      = ["631", "udp/53", "9100-9101"]
  from      = ["group:${cvlan_group.staff.name} + tag:guest", "10.64.0.7", "node:${data.cvlan_node.web.id}"]
  except    = ["user:ada"]
  to        = ["node:${cvlan_device.printer.name}.${cvlan_network.lab.name}", "FD00:55::0/64"]
  to_except = []
  until     = "2099-01-01T02:00:00.0004+02:00"
}

resource "cvlan_token" "runners" {
  network_id   = cvlan_network.lab.id
  ephemeral    = true
  max_uses     = 50
  tags         = ["runner", "ci"]
  note         = "CI"
  expires_in   = "30d"
  renew_before = var.edited ? "7d" : null
}

resource "cvlan_token" "db" {
  network_id = cvlan_network.lab.id
  node       = "db"
  address    = "FD00:55::0DB"
}

data "cvlan_node" "printer" {
  name       = cvlan_device.printer.name
  network_id = cvlan_network.lab.id
}

data "cvlan_nodes" "first" {
  tag        = "first"
  depends_on = [cvlan_device.printer, cvlan_device.phone]
}

output "found" {
  value = join(" ", concat([data.cvlan_node.printer.ipv6], data.cvlan_nodes.first.nodes[*].name))
}
