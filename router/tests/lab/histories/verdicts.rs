//! Compares what flows and names do after a step with the model.

use socket2::Type;
use weft_histories::world::{Host, Network, SECOND_SERVER};
use weft_histories::{Exemption, Fate, Fault, Model, Source, Target};

use super::flows::Client;
use super::traffic::{Machine, PERIOD, Traffic, Watched};

/// The number of successive datagrams that a stream may lose during a step that does not concern it.
const LONGEST_PAUSE: u32 = 21;

/// The number that it may lose beyond that in the five seconds in which an exit waits for replies.
const TRIAL: u32 = 36;

impl Traffic {
    /// Notes the streams that have paused during a step, although they should not have. `tried` are the hosts whose exit has
    /// failed a trial in it.
    pub(super) fn check_pauses(&mut self, model: &Model, full: &[Host], tried: &[Host]) {
        for Watched { flow, old, .. } in self.flows.values().filter(|watched| watched.is_steady) {
            let lost = (old.longest_gap / PERIOD).saturating_sub(1);
            let is_trial =
                lost <= LONGEST_PAUSE + TRIAL && model.begins_at_broken_exit(*flow, tried);
            if lost > LONGEST_PAUSE
                && !Exemption::ExitOnTrial.skips_if(is_trial)
                && !Exemption::ConnectionLimit.skips_if(model.needs_connection(*flow, full))
            {
                self.faults.push((Fault::Paused, format!("{flow:?} for {lost} rounds")));
            }
        }
    }

    /// Returns the differences between the settled model and what flows and names do. `full` are the hosts at their
    /// limit of connections.
    pub(super) fn compare(&mut self, model: &Model, full: &[Host]) -> Result<(), String> {
        let mut differences = Vec::new();
        for (number, mut watched) in std::mem::take(&mut self.flows) {
            let fate = model.fate(watched.flow);
            if let Err(why) = self.compare_flow(&mut watched, model)
                && !Exemption::ConnectionLimit.skips_if(model.needs_connection(watched.flow, full))
            {
                differences.push(format!(
                    "{:?} {:?} should be {fate:?}, but {why}",
                    watched.flow, watched.ends
                ));
            }
            self.flows.insert(number, watched);
        }
        for ((host, name), query) in &self.queries {
            let wanted = model.resolve(*host, *name);
            let is_wanted = |address| {
                wanted.reached.iter().any(|id| self.addresses[&Machine::Pod(*id)].contains(address))
            };
            let is_right = query.answer.as_ref().is_some_and(|got| match wanted.reached.len() {
                0 => got.is_empty() || wanted.has_others,
                _ => !got.is_empty() && got.iter().all(is_wanted),
            });
            let is_right = is_right
                || Exemption::ConnectionLimit
                    .skips_if(model.name_needs_connection(*host, *name, full));
            differences.extend(
                (!is_right)
                    .then(|| format!("{name} on h{host} is {:?}, not {wanted:?}", query.answer)),
            );
        }
        differences
            .first()
            .map_or(Ok(()), |first| Err(format!("{first} (1 of {})", differences.len())))
    }

    fn compare_flow(&self, watched: &mut Watched, model: &Model) -> Result<(), String> {
        let fate = &model.fate(watched.flow);
        let is_silent = self.tick > watched.arrived.max(self.settled) + 2 * PERIOD;
        let (flow, ends) = (watched.flow, watched.ends);
        if flow.to == Target::Internet && fate.exemption().is_none() {
            watched.scout.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
            let second = (Network::Internet.address(SECOND_SERVER, flow.is_ipv6), ends.1.port());
            watched
                .second_scout
                .get_or_insert_with(|| self.client(flow, Type::STREAM, (ends.0, second.into())));
        }
        let sources = match fate {
            Fate::Arrives(_) if matches!(watched.flow.to, Target::Group(_)) => {
                return (watched.arrived > self.settled)
                    .then_some(())
                    .ok_or("nothing arrives".to_owned());
            }
            Fate::Arrives(sources) => sources,
            Fate::Lost if !is_silent => return Err("it arrives".to_owned()),
            Fate::Lost | Fate::Unspecified(_) => return Ok(()),
        };
        let source_of = |what: &str, client: &mut Client| {
            client.receive();
            let echo = client
                .echo
                .filter(|it| it.sent > self.settled)
                .ok_or(format!("{what} gets no echo"))?;
            let source = sources.iter().find(|it| self.source(flow, **it) == echo.seen);
            source.copied().ok_or(format!("{what} comes from {}", echo.seen))
        };
        source_of("the old stream", &mut watched.old)?;
        if let Some(call) = &mut watched.call {
            let source = source_of("the stream to a partner", call);
            let own = self.source(flow, Source::Own);
            let is_answer = watched.may_answer_partner
                && call.echo.is_some_and(|it| it.sent > self.settled && it.seen == own);
            if !Exemption::LostTracking.skips_if(source.is_err() && is_answer) {
                source?;
            }
        }
        if let Some(new) = &mut watched.new {
            let what =
                if new.is_large { "a new stream of large datagrams" } else { "a new stream" };
            source_of(what, new).inspect_err(|_| new.echo = None)?;
        }
        if let Some(Ok(best)) = model.first_choice(flow) {
            let scout = watched.scout.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
            let source = source_of("a further connection", scout);
            // It stays with the node that was the best when it began.
            if source != Ok(best) {
                watched.scout.take_if(|it| it.echo.is_some() || it.error.is_some());
                return Err(
                    source.map_or_else(|why| why, |it| format!("{it:?} is not the first choice"))
                );
            }
        }
        watched.connection.take_if(|it| it.error.is_some() && watched.kept.is_none());
        let connection =
            watched.connection.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
        let what = if watched.kept.is_some() { "the old connection" } else { "a new connection" };
        if watched.kept.replace(source_of(what, connection)?).is_none() {
            watched.kept_since = self.tick;
        }
        Ok(())
    }
}
