# Wrong clocks. These rows need faketime.

- code: clock
  provoke: restart_with_clock +3h
  follow: [{says: set the wrong one, do: set_clock +0}]

- code: policies-differ
  only: open
  provoke: |
    on 1 'policy a | weft policy apply -f -; weft wait'
    restart_with_clock +3d; healthy; weft policy delete default/a
  follow: [{run: 2}, {next: true, says: set the wrong one, do: set_clock +0}]
