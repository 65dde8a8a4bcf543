//! IPsec tunnels whose keys are negotiated with IKEv2.
//!
//! A profile describes a tunnel: the identities of its ends, their authentication, and their
//! traffic selectors. VPP marks most of these messages as in progress, so they may change with any
//! version.
//!
//! `ikev2_sa_v2_dump` and `ikev2_sa_v3_dump` are deliberately omitted. They crash VPP 24.10 during
//! a half-open handshake, which any remote host can cause.

use std::net::IpAddr;

use crate::define::{api, structure};
use crate::types::Secret;

structure! {
    /// The IKE identity of one end.
    #[derive(Default, Eq)]
    Ikev2Id {
        /// 1: an IPv4 address, 2: an FQDN, 3: an email address, 9: a certificate's subject.
        r#type: u8,
        data_len: u8,
        data: String [64],
    }

    /// The traffic selector of one end.
    #[derive(Copy, Eq)]
    Ikev2Ts {
        /// Ignored in a request, like `child_sa_index`.
        sa_index: u32,
        child_sa_index: u32,
        is_local: bool,
        /// The IANA protocol number; 0 for all.
        protocol_id: u8,
        start_port: u16,
        end_port: u16,
        start_addr: IpAddr,
        end_addr: IpAddr,
    }

    /// How an end authenticates.
    #[derive(Default, Eq)]
    Ikev2Auth {
        /// 1: a certificate, 2: a pre-shared key.
        method: u8,
        hex: u8,
        data: Secret<Vec<u8>> [data_len: u32],
    }

    /// The responder, if VPP is the initiator.
    #[derive(Copy, Default, Eq)]
    Ikev2Responder {
        sw_if_index: Option<u32>,
        addr: Option<IpAddr>,
    }

    /// VPP's proposal for the IKE SA. The numbers are IANA's for IKEv2.
    #[derive(Copy, Default, Eq)]
    Ikev2IkeTransforms {
        /// 20 is AES-GCM, 12 AES-CBC.
        crypto_alg: u8,
        /// In bits.
        crypto_key_size: u32,
        /// 0 with AES-GCM.
        integ_alg: u8,
        /// 14 is MODP-2048, 15 MODP-3072. The ECP groups of VPP 24.10 do not interoperate with
        /// other implementations.
        dh_group: u8,
    }

    /// VPP's proposal for the ESP child SA.
    #[derive(Copy, Default, Eq)]
    Ikev2EspTransforms {
        crypto_alg: u8,
        /// In bits.
        crypto_key_size: u32,
        integ_alg: u8,
    }

    /// A profile.
    #[derive(Eq)]
    Ikev2Profile {
        name: String [64],
        loc_id: Ikev2Id,
        rem_id: Ikev2Id,
        loc_ts: Ikev2Ts,
        rem_ts: Ikev2Ts,
        responder: Ikev2Responder,
        ike_ts: Ikev2IkeTransforms,
        esp_ts: Ikev2EspTransforms,
        /// In seconds.
        lifetime: u64,
        /// In bytes.
        lifetime_maxdata: u64,
        lifetime_jitter: u32,
        handover: u32,
        ipsec_over_udp_port: u16,
        tun_itf: Option<u32>,
        udp_encap: bool,
        natt_disabled: bool,
        auth: Ikev2Auth,
    }

    /// A negotiated algorithm.
    #[derive(Copy, Default, Eq)]
    Ikev2SaTransform {
        transform_type: u8,
        transform_id: u16,
        key_len: u16,
        key_trunc: u16,
        block_size: u16,
        dh_group: u8,
    }

    /// The keys of a tunnel.
    #[derive(Eq)]
    Ikev2Keys {
        sk_d: Secret<[u8; 64]>,
        sk_d_len: u8,
        sk_ai: Secret<[u8; 64]>,
        sk_ai_len: u8,
        sk_ar: Secret<[u8; 64]>,
        sk_ar_len: u8,
        sk_ei: Secret<[u8; 64]>,
        sk_ei_len: u8,
        sk_er: Secret<[u8; 64]>,
        sk_er_len: u8,
        sk_pi: Secret<[u8; 64]>,
        sk_pi_len: u8,
        sk_pr: Secret<[u8; 64]>,
        sk_pr_len: u8,
    }

    /// The message counters of an IKE SA.
    #[derive(Copy, Default, Eq)]
    Ikev2SaStats {
        n_keepalives: u16,
        n_rekey_req: u16,
        n_sa_init_req: u16,
        n_sa_auth_req: u16,
        n_retransmit: u16,
        n_init_sa_retransmit: u16,
    }

    /// An IKE security association (SA).
    #[derive(Eq)]
    Ikev2Sa {
        sa_index: u32,
        profile_index: Option<u32>,
        ispi: u64,
        rspi: u64,
        iaddr: IpAddr,
        raddr: IpAddr,
        keys: Ikev2Keys,
        i_id: Ikev2Id,
        r_id: Ikev2Id,
        encryption: Ikev2SaTransform,
        integrity: Ikev2SaTransform,
        prf: Ikev2SaTransform,
        dh: Ikev2SaTransform,
        stats: Ikev2SaStats,
    }

    /// A child SA, which protects a tunnel's packets.
    Ikev2ChildSaV2 {
        sa_index: u32,
        child_sa_index: u32,
        i_spi: u32,
        r_spi: u32,
        keys: Ikev2Keys,
        encryption: Ikev2SaTransform,
        integrity: Ikev2SaTransform,
        esn: Ikev2SaTransform,
        /// In seconds.
        uptime: f64,
    }
}

api! {
    /// The plugin `ikev2`.
    "ikev2"

    /// Creates a profile, or deletes it with its tunnel.
    #[derive(Default, Eq)]
    call Ikev2ProfileAddDel = ikev2_profile_add_del "2c925b55" {
        name: String [64],
        is_add: bool,
    }

    /// Sets how the ends authenticate.
    #[derive(Default, Eq)]
    call Ikev2ProfileSetAuth = ikev2_profile_set_auth "642c97cd" {
        name: String [64],
        /// 1: a certificate, 2: a pre-shared key.
        auth_method: u8,
        /// Whether `data` is written in hexadecimal.
        is_hex: bool,
        /// The pre-shared key, or the path of the other end's certificate.
        data: Secret<Vec<u8>> [data_len: u32],
    }

    /// Sets the IKE identity of one end.
    #[derive(Default, Eq)]
    call Ikev2ProfileSetId = ikev2_profile_set_id "4d7e2418" {
        name: String [64],
        is_local: bool,
        /// As in [`Ikev2Id`].
        id_type: u8,
        data: Vec<u8> [data_len: u32],
    }

    /// Sets the traffic selector of one end.
    #[derive(Eq)]
    call Ikev2ProfileSetTs = ikev2_profile_set_ts "8eb8cfd1" {
        name: String [64],
        ts: Ikev2Ts,
    }

    /// Encapsulates the tunnel's packets in UDP.
    #[derive(Default, Eq)]
    call Ikev2ProfileSetUdpEncap = ikev2_profile_set_udp_encap "ebf79a66" {
        name: String [64],
    }

    /// Configures dead peer detection for all profiles.
    #[derive(Copy, Default, Eq)]
    call Ikev2ProfileSetLiveness = ikev2_profile_set_liveness "6bdf4d65" {
        /// In seconds.
        period: u32,
        max_retries: u32,
    }

    /// Sets VPP's own private key, for all profiles.
    #[derive(Default, Eq)]
    call Ikev2SetLocalKey = ikev2_set_local_key "799b69ec" {
        /// An absolute path on VPP's machine.
        key_file: String [256],
    }

    /// Sets the tunnel interface that the profile protects.
    #[derive(Default, Eq)]
    call Ikev2SetTunnelInterface = ikev2_set_tunnel_interface "ca67182c" {
        name: String [64],
        sw_if_index: u32,
    }

    /// Sets the responder that VPP connects to.
    #[derive(Default, Eq)]
    call Ikev2SetResponder = ikev2_set_responder "a2055df1" {
        name: String [64],
        responder: Ikev2Responder,
    }

    /// Sets VPP's proposal for the IKE SA.
    #[derive(Default, Eq)]
    call Ikev2SetIkeTransforms = ikev2_set_ike_transforms "076d7378" {
        name: String [64],
        tr: Ikev2IkeTransforms,
    }

    /// Sets VPP's proposal for the ESP child SA.
    #[derive(Default, Eq)]
    call Ikev2SetEspTransforms = ikev2_set_esp_transforms "a63dc205" {
        name: String [64],
        tr: Ikev2EspTransforms,
    }

    /// Sets the SA lifetime, after which it is rekeyed.
    #[derive(Default, Eq)]
    call Ikev2SetSaLifetime = ikev2_set_sa_lifetime "7039feaa" {
        name: String [64],
        /// In seconds; 0 for no limit.
        lifetime: u64,
        lifetime_jitter: u32,
        handover: u32,
        /// In bytes; 0 for no limit.
        lifetime_maxdata: u64,
    }

    /// Initiates the handshake with the responder.
    #[derive(Default, Eq)]
    call Ikev2InitiateSaInit = ikev2_initiate_sa_init "ebf79a66" {
        name: String [64],
    }

    /// Deletes an IKE SA.
    #[derive(Copy, Default, Eq)]
    call Ikev2InitiateDelIkeSa = ikev2_initiate_del_ike_sa "8d125bdd" {
        /// VPP reads this field in the host's byte order.
        ispi: u64,
    }

    /// Lists the profiles, including pre-shared keys.
    #[derive(Copy, Default, Eq)]
    dump Ikev2ProfileDump = ikev2_profile_dump "51077d14" {}
    -> #[derive(Eq)]
    Ikev2ProfileDetails = ikev2_profile_details "670d01d9" {
        profile: Ikev2Profile,
    }

    /// Lists the IKE SAs, including keys.
    #[derive(Copy, Default, Eq)]
    dump Ikev2SaDump = ikev2_sa_dump "51077d14" {}
    -> #[derive(Eq)]
    Ikev2SaDetails = ikev2_sa_details "937c22d5" {
        retval: i32,
        sa: Ikev2Sa,
    }

    /// Lists the child SAs of an IKE SA.
    #[derive(Copy, Default, Eq)]
    dump Ikev2ChildSaV2Dump = ikev2_child_sa_v2_dump "01eab609" {
        sa_index: u32,
    }
    -> Ikev2ChildSaV2Details = ikev2_child_sa_v2_details "1db62aa2" {
        retval: i32,
        child_sa: Ikev2ChildSaV2,
    }
}
