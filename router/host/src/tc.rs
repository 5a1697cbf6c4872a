//! Messages of the kernel's traffic control.

use std::io;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionMirrorOption, TcActionOption, TcActionType, TcAttribute,
    TcFilterU32Option, TcHandle, TcMessage, TcMirror, TcMirrorActionType, TcOption, TcU32Key,
    TcU32Selector, TcU32SelectorFlags,
};
use netlink_sys::Socket;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NetlinkPayload};

use crate::dump::{decode, encode};
use crate::netfilter::netlink::first_error;

/// The places of the filters for arriving and for leaving frames. The qdisc `ingress` takes both for the first.
pub(crate) const INGRESS: TcHandle = TcHandle { major: 0xffff, minor: TcHandle::MIN_INGRESS };
pub(crate) const EGRESS: TcHandle = TcHandle { major: 0xffff, minor: TcHandle::MIN_EGRESS };

/// Sends a request that creates an object, or changes the existing one.
pub(crate) fn create(socket: &Socket, request: Message) -> io::Result<()> {
    send(socket, request, NLM_F_CREATE)
}

/// Sends a request, and waits for its result.
pub(crate) fn send(socket: &Socket, request: Message, flags: u16) -> io::Result<()> {
    socket.send(&encode(request, NLM_F_REQUEST | NLM_F_ACK | flags), 0)?;
    first_error(&socket.recv_from_full()?.0).map_or(Ok(()), Err)
}

/// Returns the qdisc `ingress` or `clsact` of an interface.
pub(crate) fn queue(interface: u32, kind: &str) -> TcMessage {
    let mut queue = TcMessage::with_index(interface.cast_signed());
    (queue.header.parent, queue.header.handle) =
        (TcHandle::INGRESS, TcHandle { major: 0xffff, minor: 0 });
    queue.attributes.push(TcAttribute::Kind(kind.to_owned()));
    queue
}

/// Returns a filter for all protocols, without options.
pub(crate) fn filter(interface: u32, place: TcHandle, priority: u16, kind: &str) -> TcMessage {
    const ALL_PROTOCOLS: u16 = 3;
    let mut filter = TcMessage::with_index(interface.cast_signed());
    filter.header.parent = place;
    filter.header.info = u32::from(priority) << 16 | u32::from(ALL_PROTOCOLS.to_be());
    filter.attributes.push(TcAttribute::Kind(kind.to_owned()));
    filter
}

/// Returns the request for a filter that passes all arriving frames of one interface to another.
pub(crate) fn redirection(from: u32, priority: u16, side: TcMirrorActionType, to: u32) -> Message {
    let mut selector = TcU32Selector::default();
    (selector.flags, selector.nkeys) = (TcU32SelectorFlags::Terminal, 1);
    selector.keys.push(TcU32Key::default());
    let mut mirror = TcMirror::default();
    mirror.generic.action = TcActionType::Stolen;
    (mirror.eaction, mirror.ifindex) = (side, to);
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind("mirred".to_owned()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Parms(
            mirror,
        ))]),
    ];
    let options = [TcFilterU32Option::Selector(selector), TcFilterU32Option::Action(vec![action])];
    let mut filter = filter(from, INGRESS, priority, "u32");
    filter.attributes.push(TcAttribute::Options(options.map(TcOption::U32).into()));
    Message::NewTrafficFilter(filter)
}

/// Returns the action of such a filter, if the arriving frames of an interface meet no other.
pub(crate) fn only_redirection(socket: &Socket, interface: u32) -> io::Result<Option<TcMirror>> {
    let mut request = TcMessage::with_index(interface.cast_signed());
    request.header.parent = INGRESS;
    socket.send(&encode(Message::GetTrafficFilter(request), NLM_F_REQUEST | NLM_F_DUMP), 0)?;
    let mut attributes = Vec::new();
    'listing: loop {
        for message in decode(&socket.recv_from_full()?.0) {
            let NetlinkPayload::InnerMessage(Message::NewTrafficFilter(filter)) = message.payload
            else {
                break 'listing;
            };
            attributes.extend(filter.attributes);
        }
    }
    let mut actions = Vec::new();
    for attribute in attributes {
        let TcAttribute::Options(options) = attribute else { continue };
        for option in options {
            match option {
                TcOption::U32(TcFilterU32Option::Selector(selector))
                    if selector.keys.iter().any(|key| key.mask != 0) =>
                {
                    return Ok(None);
                }
                TcOption::U32(TcFilterU32Option::Action(found)) => {
                    actions.extend(found.iter().map(mirror_of))
                }
                TcOption::U32(_) => {}
                _ => return Ok(None),
            }
        }
    }
    // The plugin `bandwidth` gives its filter the same action twice.
    actions.dedup_by_key(|action| action.as_ref().map(|mirror| mirror.ifindex));
    Ok(actions
        .pop()
        .flatten()
        .filter(|mirror| actions.is_empty() && mirror.eaction == TcMirrorActionType::EgressRedir))
}

fn mirror_of(action: &TcAction) -> Option<TcMirror> {
    action.attributes.iter().find_map(|attribute| {
        let TcActionAttribute::Options(options) = attribute else { return None };
        options.iter().find_map(|option| match option {
            TcActionOption::Mirror(TcActionMirrorOption::Parms(mirror)) => Some(mirror.clone()),
            _ => None,
        })
    })
}
