# Kills the leader while Terraform writes. The second batch cannot start before that.

variable "leader_pid" {
  default = ""
}

resource "cvlan_token" "during" {
  count      = 20
  network_id = cvlan_network.office.id
  note       = "failover"
}

resource "terraform_data" "kill" {
  input = cvlan_token.during[0].id

  provisioner "local-exec" {
    command = "kill -9 ${var.leader_pid}"
  }
}

resource "cvlan_rule" "after" {
  count      = 20
  name       = "failover-${count.index}"
  allow      = ["tcp/${8000 + count.index}"]
  from       = ["any"]
  to         = ["same-cvlan"]
  depends_on = [terraform_data.kill]
}
