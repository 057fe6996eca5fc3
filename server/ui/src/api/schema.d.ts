// Generated from server/api/openapi.json by `npm run build`.
export interface paths {
    "/audit": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists audit records, the newest first. A search may return a short or empty page that has a `next`. */
        get: operations["list_audit_records"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/backup": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Streams a backup of the cluster, as `kubemq backup save` writes it. */
        get: operations["save_backup"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the backups that the cluster has recorded in its bucket, and whether each is whole. */
        get: operations["list_backups"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/backups/delete": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes the leader delete backups from the bucket. They are listed until it has done so. */
        post: operations["delete_backups"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/backups/requests": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes the leader save a backup into the bucket now. To wait for it, read the request until it has ended. */
        post: operations["request_backup"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/backups/requests/{number}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a request for a backup, with its result once it has ended. */
        get: operations["get_backup_request"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/binding-rows": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists each binding once for every node that has it, with its state and counters there. */
        get: operations["list_binding_rows"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the bindings of all nodes, by name. */
        get: operations["list_bindings"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a binding. */
        get: operations["get_binding"];
        /** Creates or replaces a binding. A changed binding restarts. One that a file defines is not changed: 409. */
        put: operations["put_binding"];
        post?: never;
        /** Deletes a binding that the API has defined, also if a file shadows it. Its channels and offsets stay. */
        delete: operations["delete_binding"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/channels": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the channels of this broker that a binding reads and writes, with its backlog and its dead letters. */
        get: operations["list_binding_channels"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/pause": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Pauses a binding on all nodes, also across restarts. It finishes the messages in flight. */
        post: operations["pause_binding"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Resumes a paused binding. */
        post: operations["resume_binding"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/skip": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /**
         * Dead-letters the messages that block a binding, whatever its `on_error` says, and waits for the outcome of the first.
         *     If there is none, or not the one that `token` names: 409.
         */
        post: operations["skip_binding_message"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/transform": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Runs a binding's transform, or another program, on a sample message. Nothing is sent. */
        post: operations["transform_sample"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bindings/{name}/try": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Executes one request on a binding's target. This is no dry run. If no node runs the binding: 409. */
        post: operations["try_binding"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bucket": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns whether this cluster owns its bucket, and how much it has offloaded. */
        get: operations["get_bucket"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bucket/adopt": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes this cluster the bucket's owner. Any other cluster stops writing to it and deleting from it. */
        post: operations["adopt_bucket"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/bucket/check": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Tries each operation on the bucket. Also lists it, to find the objects that are missing and those that nothing needs. */
        post: operations["check_bucket"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the channels that the caller may see. A queue `NAME..forward` is listed only while it has messages. */
        get: operations["list_channels"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a channel's figures, limits, consumers and history. */
        get: operations["get_channel"];
        /** Creates a channel unless it exists. Unlike one that a send creates, it is never removed for being idle. */
        put: operations["create_channel"];
        post?: never;
        /** Deletes a channel with its messages and offsets. The count is that of its messages just before. */
        delete: operations["delete_channel"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/backlog": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the work that is left in a channel, for autoscalers. An unknown channel has none. */
        get: operations["get_backlog"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/browse": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Searches a queue or stored events. It changes nothing, and includes the messages that are in flight. */
        post: operations["browse_messages"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/causes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Counts the matches of a search in a queue by origin and cause. It changes nothing. */
        post: operations["count_causes"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/delayed": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Cancels the delayed message that has this key. */
        delete: operations["cancel_delayed"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/delayed/{delayedId}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns one delayed message with its whole body. */
        get: operations["get_delayed"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/delayed/{delayedId}/correct": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Replaces a delayed message with a changed one, both or neither. It keeps its id, its policy and its due time. */
        post: operations["correct_delayed"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/export": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Returns the matches of a search whole, up to 1000 or 4 MiB at a time. It changes nothing. */
        post: operations["export_messages"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/import": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Sends exported messages to a queue, or stores them as events. The channel's rules apply as for any other sender. */
        post: operations["import_messages"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/import-file": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /**
         * Imports the messages at the start of a part of an exported file, and says which part to send next. If one of them is
         *     malformed or names a dead-letter queue without the right to it, none is stored, and the error names its line.
         */
        post: operations["import_file_part"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/keys": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the keys of a queue: first those that are paused, and then those with the most messages. */
        get: operations["list_keys"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/messages": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Sends a message to a queue, or an event. */
        post: operations["send_message"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/messages/{sequence}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns one message with its whole body. */
        get: operations["get_message"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/messages/{sequence}/correct": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /**
         * Stores a changed message at the tail and removes the original, both or neither. It keeps its id and its policy, and is
         *     never a duplicate. A dead letter is returned to work. For a message in flight: 409.
         */
        post: operations["correct_dead_letter"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/partitions": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the partitions of a channel of stored events, and its Kafka consumer groups with their members and lag. */
        get: operations["get_partitions"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/pause": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Stops the deliveries of a queue or key, also across restarts. Sends and settlements go on. */
        post: operations["pause_queue"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/purge": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Removes the messages that wait in a queue. Those that are in flight or delayed stay. */
        post: operations["purge_queue"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Ends the pause and the waits of a queue or key. Resuming a queue leaves its keys paused. */
        post: operations["resume_queue"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/settings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the settings of a channel, each with the rule or key that sets it on this node. The channel need not exist. */
        get: operations["get_settings"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/subscribers": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the clients and consumer groups that have an offset in a channel of stored events. */
        get: operations["list_subscribers"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/subscribers/{type}/{subscriber}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Moves a subscriber's offset. Its open subscriptions end with a retryable status, and resume at the new offset. */
        put: operations["reset_subscriber"];
        post?: never;
        /** Deletes a subscriber's offset and returns it. The subscriber's next subscription starts where it asks to. */
        delete: operations["delete_subscriber"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/channels/{kind}/{name}/tail": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Streams the new events of `events` or `events_store`, with one update on each line. It consumes nothing. */
        post: operations["tail_events"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/clients": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the connected clients that have sent or are receiving, by client id. */
        get: operations["list_clients"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/clients/disconnect": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Closes a client's connections to the client ports of every node, and releases its messages. It may connect again. */
        post: operations["disconnect_client"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/cluster": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the members and their health. */
        get: operations["get_cluster"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/cluster/{change}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Writes a snapshot, transfers the leadership, adds or removes a member, or ends the hold after a restore. */
        post: operations["change_cluster"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/config": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the effective settings of the node that responds, all in one page. Secrets are masked. */
        get: operations["get_config"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/definitions": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns all rules, schedules, bindings, quotas, groups and users that were defined through the API, without secrets. */
        get: operations["export_definitions"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/definitions/apply": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /**
         * Creates, replaces and, with `prune`, deletes definitions. If any is invalid, nothing is changed: 422.
         * @description Definitions that are already as they should be are not written. If another caller changes one during the request,
         *     that one is left alone, and the response names it: 409.
         */
        post: operations["apply_definitions"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/exchanges": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the exchanges that the caller may see. A built-in one is listed once it has had a binding or a counted message. */
        get: operations["list_exchanges"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/exchanges/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns an exchange with its figures and bindings. */
        get: operations["get_exchange"];
        put?: never;
        post?: never;
        /** Deletes an exchange with its bindings. Its queues keep their messages. */
        delete: operations["delete_exchange"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/groups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the consumer groups of stored events with their lag, once for each of their channels that the caller may see. */
        get: operations["list_groups"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/jobs": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the running jobs and the last 100 that ended, the newest first. */
        get: operations["list_jobs"];
        put?: never;
        /** Starts a job, or with `dryRun` counts the messages that it would take. A queue has at most one job at a time. */
        post: operations["start_job"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/jobs/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a job and its progress. */
        get: operations["get_job"];
        put?: never;
        post?: never;
        /** Cancels a job and returns its final counts. What it has done stays done. A job that has ended is unchanged. */
        delete: operations["cancel_job"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/mirrors": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the topics that are mirrors, by name. It needs a leader, so the list is never stale. */
        get: operations["list_mirrors"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/mirrors/{topic}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Creates a mirror with the settings of its source. An existing mirror only gets the partitions that it lacks. */
        put: operations["put_mirror"];
        post?: never;
        /** Ends a mirror for good, whether or not it has caught up. The topic keeps its records, and accepts producers. */
        delete: operations["end_mirror"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/mirrors/{topic}/failover": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Ends a mirror whose source is lost. Each partition leaves a gap, so that no new record gets the offset of a lost one. */
        post: operations["fail_over_mirror"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/mirrors/{topic}/offsets": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Raises a group's offsets in a mirror. It lowers none, so a repeated request cannot rewind a group that has moved here. */
        post: operations["copy_mirror_offsets"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/overview": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns what needs attention, the totals of all channels, and their history. */
        get: operations["get_overview"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/quotas": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the quotas with their usage, by name. */
        get: operations["list_quotas"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/quotas/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a quota with its usage. */
        get: operations["get_quota"];
        /** Creates or replaces a quota. A limit below the current usage deletes nothing. */
        put: operations["put_quota"];
        post?: never;
        /** Deletes a quota. Its channels and their messages stay. */
        delete: operations["delete_quota"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/rules": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the rules of all nodes, by kind and pattern. */
        get: operations["list_rules"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/rules/{kind}/{pattern}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a rule. */
        get: operations["get_rule"];
        /** Creates or replaces a rule. All reachable nodes apply it before the response. One from a file is not changed: 409. */
        put: operations["put_rule"];
        post?: never;
        /** Deletes a rule that the API has defined, also if a file shadows it. Stored messages keep their keys and priorities. */
        delete: operations["delete_rule"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/schedules": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the schedules by name. A message is shown only to a caller that may read its channel. */
        get: operations["list_schedules"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/schedules/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a schedule. */
        get: operations["get_schedule"];
        /** Creates or replaces a schedule. It never fires for the past. One that a file defines is not changed: 409. */
        put: operations["put_schedule"];
        post?: never;
        /** Deletes a schedule that the API has defined, also if a file shadows it. The messages that it has sent stay. */
        delete: operations["delete_schedule"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/schedules/{name}/fire": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Sends a schedule's message now, even if the schedule is paused. Its ticks come as they would have. */
        post: operations["fire_schedule"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/schedules/{name}/pause": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Pauses a schedule, also across restarts. The ticks during the pause are not sent later. */
        post: operations["pause_schedule"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/schedules/{name}/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Resumes a paused schedule. If its definition says `paused`: 409. */
        post: operations["resume_schedule"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/session": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns who the caller is and how to sign in. It needs no credentials. */
        get: operations["get_session"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/teams/{prefix}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns everything that belongs to a prefix, and what removing it would do. */
        get: operations["get_team"];
        put?: never;
        post?: never;
        /**
         * Deletes a team's schedules and bindings, its grants, its channels with their messages, and then its rules and quotas.
         * @description If they are not those of `plan` any more, nothing is done: 412. If the team has obstacles, or if channels exist under
         *     its prefix afterward: 409.
         */
        delete: operations["remove_team"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/topology": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Declares exchanges, then queues, then bindings. What exists is never changed, and a rejected item stops no other. */
        post: operations["declare_topology"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/transactions": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the open transactions of Kafka producers, the oldest first. */
        get: operations["list_transactions"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/transactions/abort": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Aborts an open transaction: its records and offsets are discarded, and its producer cannot commit it. */
        post: operations["abort_transaction"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/unreadable-documents/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Deletes a stored document that the node cannot read. What it has stopped continues as if it had never existed. */
        delete: operations["delete_unreadable_document"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/user-groups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the user groups that have been given grants, by name. */
        get: operations["list_user_groups"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/user-groups/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the grants of a user group. */
        get: operations["get_user_group"];
        /** Sets the grants of a user group. The loss of a right ends only the calls that need it. */
        put: operations["put_user_group"];
        post?: never;
        /** Deletes the grants of a user group. Its users stay members, for quotas, the policy and `api.admins`. */
        delete: operations["delete_user_group"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/users": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the stored users by name. */
        get: operations["list_users"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/users/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a user, without its password. */
        get: operations["get_user"];
        /**
         * Creates or replaces a user. The loss of a right ends only the calls that need it. A new password ends the connections
         *     of the old one on every node, unless `keepPrevious` is set.
         */
        put: operations["put_user"];
        post?: never;
        /** Deletes a user, and ends its connections on every node. */
        delete: operations["delete_user"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/users/{name}/previous-password": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Retires a user's previous password, and ends the connections that still use it. The others stay. */
        delete: operations["retire_previous_password"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
}
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        /** @description One change, or one access to message bodies. */
        AuditRecord: {
            /** @description What was done, such as `channel.purge`. */
            action: string;
            /** @description The name of the caller. Empty if it had none. */
            actor: string;
            /** @description The caller's IP address. */
            address: string;
            /** @description The arguments. */
            details: {
                [key: string]: unknown;
            };
            /**
             * Format: int64
             * @description The position in the trail.
             */
            sequence: number;
            /** @description What it was done to, such as `queues/orders`. */
            target: string;
            /** @description When it happened, in RFC 3339. */
            time: string;
        };
        /** @description The work that is left in a channel. */
        Backlog: {
            /**
             * Format: int64
             * @description A queue's unsettled messages, except those that a limit, a wait or the pause of a key holds back, or the lag of a
             *     group. Messages in flight count. 0 for an unknown channel.
             */
            backlog: number;
        };
        /** @description The backups to delete. */
        BackupDeletion: {
            /** @description Their ids. */
            ids: string[];
        };
        /** @description The backups that the cluster has recorded in its bucket. */
        BackupList: {
            /** @description Why expired backups remain. */
            deletionError?: string | null;
            /** @description The backups, the oldest first. */
            items: components["schemas"]["KeptBackup"][];
        };
        /** @description A request for a backup. It has ended once it has a `backup` or an `error`. */
        BackupRequest: {
            backup?: components["schemas"]["SavedBackup"] | null;
            /** @description Why the attempt failed. */
            error?: string | null;
            /**
             * Format: int64
             * @description Its number.
             */
            number: number;
        };
        /**
         * @description The states of a backup.
         * @enum {string}
         */
        BackupState: "running" | "whole" | "incomplete" | "inherited" | "expired" | "retained";
        /** @description The state of the scheduled backups. */
        Backups: {
            /** @description Why the last attempt failed, or null if it succeeded. Only admins get the details. */
            error?: string | null;
            /**
             * Format: int64
             * @description The number of backups from another cluster or from before an adoption. They stay until an operator deletes them.
             */
            inherited?: number;
            /**
             * Format: int64
             * @description The setting `backup.interval`, or 0 if backups are saved only on request.
             */
            intervalSeconds: number;
            /**
             * Format: int64
             * @description The setting `backup.keep`.
             */
            keep: number;
            last?: components["schemas"]["SavedBackup"] | null;
            /** @description Whether a newer backup should be complete by now. */
            late: boolean;
            /** @description Whether a backup is being saved. */
            running: boolean;
        };
        /** @description A binding and its state in the whole cluster. */
        Binding: {
            /** @description Whether the caller may pause it, try it and skip its messages. */
            canControl?: boolean;
            /** @description The name. */
            name: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null for a binding from a file.
             */
            revision?: number | null;
            /** @description Whether a definition by the API exists and is ignored, because a file has a binding of this name. */
            shadowed: boolean;
            /** @description Where it is defined. */
            source: components["schemas"]["BindingOrigin"];
            /** @description The definition, as in a bindings file. The secrets of one from a file are masked. */
            spec: {
                [key: string]: unknown;
            };
            /** @description What it is doing. */
            status: components["schemas"]["BindingStatus"];
        };
        /** @description A channel of this broker that a binding uses. */
        BindingChannel: {
            /** @description The kind of the channel. */
            kind: components["schemas"]["ChannelKind"];
            /**
             * Format: int64
             * @description The unsettled messages of a queue, or the stored events that a source has not confirmed. Null for other
             *     channels, and while the queue or the offset does not exist.
             */
            messages?: number | null;
            /** @description The name of the channel. That of events, commands or queries may have wildcards. */
            name: string;
            /** @description What the binding does with it. */
            role: components["schemas"]["BindingChannelRole"];
        };
        /**
         * @description What a binding does with a channel.
         * @enum {string}
         */
        BindingChannelRole: "source" | "target" | "dead_letters" | "redriven";
        /** @description The channels of this broker that a binding uses. */
        BindingChannels: {
            /** @description The channels. */
            items: components["schemas"]["BindingChannel"][];
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
        };
        /** @description Creates or replaces a binding. */
        BindingInput: {
            /** @description The definition, as in a bindings file; `name` may be left out. Write secrets as `secret:NAME`. */
            spec?: {
                [key: string]: unknown;
            };
            /** @description The definition as text in YAML, instead of `spec`. It may also be a bindings file that has one binding. */
            yaml?: string | null;
        };
        /**
         * @description Where a binding, a rule or a schedule is defined.
         * @enum {string}
         */
        BindingOrigin: "file" | "api";
        /** @description One row for each binding on each node. */
        BindingRows: {
            /** @description The state and the masked configuration, as in `GET /bindings?scope=cluster`. */
            list: unknown[];
            /** @description The counters of the bindings that run, as in `GET /bindings/stats?scope=cluster`. */
            stats: unknown[];
        };
        /** @description What a binding is doing. */
        BindingStatus: {
            /** @description Whether a failed message waits for its retry, and so can be skipped. */
            blocked?: boolean;
            /**
             * Format: int64
             * @description Its dead letters that wait in its dead-letter queues.
             */
            deadLetters: number;
            /** @description Whether `deadLetters` may be too low, because the node has not read all of those queues yet. */
            deadLettersPartial?: boolean;
            /**
             * Format: int64
             * @description Messages that the target has accepted since then.
             */
            delivered?: number;
            /**
             * Format: int64
             * @description Messages for which its transform had no output.
             */
            dropped?: number;
            /** @description Why it is not running, or its last error. */
            error?: string | null;
            /**
             * Format: int64
             * @description Failed calls of the target since then.
             */
            errors: number;
            /**
             * Format: int64
             * @description Messages in progress.
             */
            inFlight: number;
            /**
             * Format: int64
             * @description With `keep_offsets`: how many offsets remain to be copied. It is absent while the source is not connected.
             */
            lag?: number | null;
            /**
             * Format: int64
             * @description With `keep_offsets`: how many offsets the source deleted before they were copied, if any.
             */
            missedOffsets?: number | null;
            /** @description The names of the nodes that run it. */
            nodes: string[];
            /**
             * @description With `keep_offsets`: the first 1,000 topics that the binding retries after a temporary error, or whose keys it has yet
             *     to compare with the source. They need no operator.
             */
            pendingTopics?: string[];
            /**
             * Format: int64
             * @description Calls of the target since the binding started on those nodes. A message counts once for each attempt.
             */
            requests: number;
            /** @description The kind of its source. */
            sourceKind: string;
            /** @description The same state as in `GET /bindings`, such as `running`, `waiting`, `paused` or `idle`. */
            state: string;
            /** @description With `keep_offsets`: the first 1,000 topics that cannot be copied, by name. It is known only while `lag` is. */
            stuckTopics?: string[];
            /** @description The kind of its target. */
            targetKind: string;
        };
        /** @description A test request. The target really executes it. */
        BindingTest: {
            /** @description With `text`: the request's `method` and that operation's fields. */
            metadata?: {
                [key: string]: string;
            };
            /** @description The request, as for `POST /bindings/request`: its `data` is decoded if it is valid Base64. */
            payload?: unknown;
            /** @description Instead of `payload`: the request's data as text, which the target gets unchanged. */
            text?: string | null;
        };
        /** @description A search in a queue or in stored events. It changes nothing. */
        Browse: {
            /**
             * @description The `asOf` of an earlier response. The request fails with 409 if the channel was created again since.
             * @default null
             */
            asOf?: string | null;
            /**
             * @description The `next` of the previous response. It replaces `from`.
             * @default null
             */
            cursor?: string | null;
            /**
             * @description Conditions on tags and fields.
             * @default {}
             */
            filter?: components["schemas"]["Filter"];
            /** @default null */
            from?: components["schemas"]["BrowseStart"] | null;
            /**
             * @description The whole key of a Kafka record: as text, or in hexadecimal after `0x`.
             * @default null
             */
            key?: string | null;
            /**
             * @description The max number of matches: by default and at most 100, or 1000 for an export. It does not apply to causes.
             * @default null
             */
            limit?: number | null;
            /**
             * @description Goes from newer messages to older ones.
             * @default false
             */
            reverse?: boolean;
            /**
             * @description Which messages are searched.
             * @default stored
             */
            state?: components["schemas"]["BrowseState"];
            /**
             * @description Text that a message must contain in any case: in its id, metadata, body, tags or reason, also if JSON escaped it.
             * @default null
             */
            text?: string | null;
        };
        /** @description The matches of one call. A call scans a limited number of messages, so it may find none although `next` is set. */
        BrowsePage: {
            /** @description Identifies the channel and what it holds now. An action that is given this reaches nothing else. */
            asOf?: string | null;
            /**
             * Format: int64
             * @description The number of delayed messages, which a search of the stored ones leaves out.
             */
            delayed?: number;
            /** @description The matching messages. Their bodies are cut at 4 KiB. */
            items: components["schemas"]["Message"][];
            /** @description The `cursor` that continues the search, or null at the end of the channel. */
            next?: string | null;
            /**
             * Format: int64
             * @description The number of messages that were looked at.
             */
            scanned: number;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of events that no page has yet, because they are in or behind an open Kafka transaction.
             */
            withheld?: number;
        };
        /** @description A position in a channel. */
        BrowseStart: number | string;
        /**
         * @description Which messages of a channel are searched.
         * @enum {string}
         */
        BrowseState: "stored" | "delayed";
        /** @description How the bucket's objects compare with what the cluster expects. Each list has at most 1,000 entries. */
        BucketCheck: {
            /**
             * Format: int64
             * @description The number of unknown objects that this check has deleted.
             */
            deleted: number;
            /** @description Those objects. */
            faulty: components["schemas"]["FaultyObject"][];
            /**
             * Format: int64
             * @description The number of needed objects that are missing or have the wrong size.
             */
            faultyCount: number;
            /** @description What each incomplete backup lacks, the newest first. */
            incompleteBackups?: string[];
            /**
             * Format: int64
             * @description The number of objects that only a kept backup knows.
             */
            keptForBackups: number;
            /** @description The operations that the responding node tried, in order. There are none if the bucket may be another cluster's. */
            operations?: components["schemas"]["TriedOperation"][];
            /** @description The state of the bucket, after reading its marker. */
            status: components["schemas"]["BucketStatus"];
            /** @description Their names. */
            unknown: string[];
            /**
             * Format: int64
             * @description Their size.
             */
            unknownBytes: number;
            /**
             * Format: int64
             * @description The number of remaining objects that neither this cluster nor a kept backup knows.
             */
            unknownCount: number;
        };
        /** @description What a check of the bucket may change. */
        BucketCheckRequest: {
            /** @description Deletes the unknown objects, for up to half a minute. Only the bucket's owner can. */
            deleteUnknown?: boolean;
        };
        /** @description The state of the bucket, as far as the nodes know it without a request to the bucket. */
        BucketStatus: {
            /**
             * Format: int64
             * @description The size of the stored events in the log of each node.
             */
            localBytes: number;
            /**
             * Format: int64
             * @description The objects of offloaded events that the bucket lacked at the latest check or at the adoption.
             */
            missingObjects?: number;
            /** @description The names of the nodes that have not found this cluster's marker in their bucket. Offloading waits for them. */
            nodesWithoutAccess: string[];
            /**
             * Format: int64
             * @description The number of objects that hold them.
             */
            objects: number;
            /**
             * Format: int64
             * @description The size of the stored events in the bucket.
             */
            offloadedBytes: number;
            /** @description Whether this cluster may write to the bucket and delete from it. */
            owned: boolean;
            /** @description Why it may not. A check also gives a recent failure to read an object here. */
            reason?: string | null;
            /**
             * Format: int64
             * @description The objects that are no longer in use, and wait for `bucket.deleteDelay` or for a backup to expire.
             */
            retiredObjects: number;
            /** @description The URL of the responding node's bucket, or null if it has none. */
            url?: string | null;
        };
        /** @description The result of canceling a delayed message. */
        Cancellation: {
            /** @description True if the message will never be delivered. False if it was already released, or the key is unknown. */
            cancelled: boolean;
        };
        /** @description The causes among the messages that one call has scanned. Add up the pages for those of the whole queue. */
        CausePage: {
            /** @description The 100 most common causes, in descending order. */
            items: components["schemas"]["DeadLetterCause"][];
            /**
             * Format: int64
             * @description The number of matching messages, including those of rarer causes.
             */
            matched: number;
            /** @description The `cursor` that continues the count, or null at the end of the queue. */
            next?: string | null;
            /**
             * Format: int64
             * @description The number of messages that were looked at.
             */
            scanned: number;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
        };
        /** @description A channel and its current figures. */
        Channel: {
            /**
             * Format: int64
             * @description Queue messages that wait for their next delivery after a failed one. They do not count as `ready`.
             */
            backingOff?: number;
            /**
             * Format: int64
             * @description Queue messages that wait until an earlier one of their key is settled. They do not count as `ready`.
             */
            behindKey?: number;
            /**
             * Format: int64
             * @description The size of the stored messages before compression.
             */
            bytes: number;
            /**
             * Format: int64
             * @description Connected consumers or subscribers.
             */
            consumers: number;
            /**
             * Format: int64
             * @description How many of the queue's messages are dead letters, including those in flight.
             */
            deadLetterCount?: number;
            /** @description Whether this is a queue that holds dead letters. */
            deadLetters: boolean;
            /**
             * Format: int64
             * @description Messages that are not due yet.
             */
            delayed: number;
            /**
             * Format: int64
             * @description Queue messages that were delivered and are not settled yet.
             */
            inFlight: number;
            /** @description The kind. */
            kind: components["schemas"]["ChannelKind"];
            /**
             * Format: int64
             * @description Queue messages that a limit, a wait or the pause of a key holds back. They do not count as `ready`.
             */
            limited?: number;
            /** @description Whether the channel mirrors a topic of another cluster, and so rejects every other writer. */
            mirror?: boolean;
            /** @description The name. */
            name: string;
            /**
             * Format: int64
             * @description The size of the stored events that are in the bucket instead.
             */
            offloadedBytes?: number;
            /** @description When the oldest message was stored, in RFC 3339. */
            oldestAt?: string | null;
            /** @description Whether this is a queue whose deliveries are paused. */
            paused?: boolean;
            /**
             * Format: int64
             * @description How many keys of the queue are paused.
             */
            pausedKeys?: number;
            /**
             * Format: int64
             * @description Queue messages that wait for a consumer, or the number of stored events.
             */
            ready: number;
            /**
             * Format: int64
             * @description Their size in the log of each node.
             */
            storedBytes: number;
            /** @description Counters since the channel was created. */
            totals: components["schemas"]["ChannelTotals"];
            /**
             * Format: int64
             * @description The size of those that are not compressed yet.
             */
            unpackedBytes: number;
            /** @description Until when a consumer has postponed the whole queue, in RFC 3339. */
            waitUntil?: string | null;
        };
        /** @description A client that consumes from a channel. */
        ChannelClient: {
            /** @description The client id. */
            clientId: string;
            /**
             * Format: int64
             * @description The messages of this channel that it has received and not settled.
             */
            inFlight: number;
            /** @description The name of the node that it is connected to. */
            node: string;
        };
        /** @description Everything about one channel. */
        ChannelDetails: components["schemas"]["Channel"] & {
            /** @description Identifies a stored channel and what it holds now. An action that is given this reaches nothing else. */
            asOf?: string | null;
            /** @description Whether the caller may read the channel's messages. */
            canRead: boolean;
            /** @description Whether the caller may send and import messages. */
            canSend?: boolean;
            /** @description Whether the caller may send to, purge or delete the channel. */
            canWrite: boolean;
            /** @description The connected clients that consume from the channel. Empty unless the caller is an admin. */
            clients: components["schemas"]["ChannelClient"][];
            /**
             * @description For a compacted channel, what identifies the events of which the last one is kept: `key` for the keys of Kafka
             *     records, or `tags.NAME`.
             */
            compactedBy?: string | null;
            declaration?: components["schemas"]["QueueDeclaration"] | null;
            /** @description Of the first 1000 bindings to a queue, those from exchanges that the caller may see. */
            exchangeBindings?: components["schemas"]["ExchangeBinding"][];
            /**
             * Format: int64
             * @description The sequence of the oldest message.
             */
            firstSequence?: number | null;
            /** @description Up to an hour of samples, the oldest first. Only the 100 busiest channels have them. */
            history: components["schemas"]["Sample"][];
            /**
             * Format: int64
             * @description The sequence of the newest message.
             */
            lastSequence?: number | null;
            /** @description The names of the nodes that did not respond. */
            missing: string[];
            /** @description The broker's clock, in RFC 3339. Compute ages from this. */
            now: string;
            /** @description The topic, if the channel is one of its partitions. Such a channel can be neither sent to nor deleted. */
            partitionOf?: string | null;
            /** @description The limits and rule settings that apply to the channel. */
            settings: components["schemas"]["ChannelSetting"][];
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
        };
        /**
         * @description The messaging pattern of a channel.
         * @enum {string}
         */
        ChannelKind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
        /** @description A limit or a rule's setting that applies to a channel. */
        ChannelSetting: {
            /** @description The name of the setting, such as `maxAge`. */
            name: string;
            /** @description The pattern of the channel rule that sets it, or null if a configuration key does. */
            pattern?: string | null;
            /** @description The configuration key that sets it, or `rule PATTERN` for a channel rule. */
            rule: string;
            /** @description The value, as it is written in a configuration file. One with several parts, such as `backoff`, is JSON. */
            value: string;
        };
        /** @description The settings that apply to a channel. */
        ChannelSettings: {
            /** @description Those from rules, the most specific rule first, and then those from configuration keys. */
            items: components["schemas"]["ChannelSetting"][];
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
        };
        /** @description The counters of a channel. Those of events, commands and queries start over when a node restarts. */
        ChannelTotals: {
            /**
             * Format: int64
             * @description Stored events that compaction removed.
             */
            compacted?: number;
            /**
             * Format: int64
             * @description Messages that were moved to a dead-letter queue.
             */
            deadLettered: number;
            /**
             * Format: int64
             * @description Messages settled, or delivered to subscribers. What Kafka consumers fetch from a node counts until it restarts.
             */
            delivered: number;
            /**
             * Format: int64
             * @description Events that a slow subscriber missed.
             */
            dropped: number;
            /**
             * Format: int64
             * @description Messages that expired, or stored events that retention removed.
             */
            expired: number;
            /**
             * Format: int64
             * @description Messages that were returned for another delivery.
             */
            redelivered: number;
            /**
             * Format: int64
             * @description Messages sent.
             */
            sent: number;
        };
        /** @description A client id on one connection. */
        Client: {
            /** @description Its IP address. Empty for a binding. */
            address: string;
            /** @description The channels that it has used on this connection. */
            channels: components["schemas"]["ClientChannel"][];
            /** @description The client id. If the client has authenticated under another name, that follows in parentheses. */
            clientId: string;
            /**
             * Format: int64
             * @description The queue messages that it has received and not settled.
             */
            inFlight: number;
            /** @description The name that its rights and quotas go by: the authenticated one, or else the client id. */
            name?: string;
            /** @description The name of the node that it is connected to. */
            node: string;
            /** @description The limits that have throttled it on this node in the last minute, on any connection. Absent if there are none. */
            throttled?: components["schemas"]["Throttling"][];
            /** @description Whether the connection uses a user's previous password. Retiring that password closes it. */
            usesPreviousPassword?: boolean;
        };
        /** @description A client's use of a channel. */
        ClientChannel: {
            /** @description The kind of the channel. */
            kind: components["schemas"]["ChannelKind"];
            /** @description The name of the channel. */
            name: string;
            /** @description Whether the client receives from it. */
            receives: boolean;
            /** @description Whether the client sends to it. */
            sends: boolean;
        };
        /** @description A request to close the connections of a client. */
        ClientDisconnect: {
            /** @description The `clientId` of a listed client, or its `name` for all clients of that name. */
            clientId: string;
        };
        /** @description The result of disconnecting a client. */
        ClientDisconnected: {
            /**
             * Format: int64
             * @description The number of connections that were closed.
             */
            connections: number;
            /** @description The names of the nodes that did not respond. The client may still be connected to them. */
            unreachableNodes: string[];
        };
        /** @description The cluster. A standalone node is a cluster of one. */
        Cluster: {
            /** @description One sentence for each setting that matters and differs between the nodes. */
            differences: string[];
            /** @description The cluster's id. */
            id?: string | null;
            /** @description The name of the leader, or null if there is none. */
            leader?: string | null;
            /** @description The members. */
            members: components["schemas"]["Member"][];
            /** @description Whether the cluster was restored and has not been resumed. */
            onHold: boolean;
            /** @description Whether the leader did not respond, so that this is the view of one node. */
            stale: boolean;
            /** @description Whether the node runs without peers. */
            standalone: boolean;
            /**
             * Format: int64
             * @description How many more nodes can fail before writes stop.
             */
            toleratedFailures: number;
        };
        /** @description The arguments of a change to the cluster. */
        ClusterChange: {
            /**
             * @description For `add`: the peer address of the new node.
             * @default null
             */
            address?: string | null;
            /**
             * @description For `remove`: the name or address of the member.
             * @default null
             */
            member?: string | null;
            /**
             * @description For `add`: the member that it replaces.
             * @default null
             */
            replaces?: string | null;
            /**
             * @description For `transfer`: the next leader. By default the leader chooses.
             * @default null
             */
            to?: string | null;
        };
        /** @description What became of a group's offsets. */
        CopiedOffsets: {
            /**
             * Format: int64
             * @description The number of offsets that were higher here already, and stayed.
             */
            ahead: number;
            /**
             * Format: int64
             * @description The number of offsets that were added or raised.
             */
            copied: number;
        };
        /** @description The result of a correction. */
        CorrectedMessage: {
            /** @description The id of the message, which has not changed. */
            id: string;
            /** @description The queue that now holds it. */
            queue: string;
        };
        /** @description The changes to a queue message. What is left out stays as it is. */
        Correction: {
            /**
             * @description The `asOf` of the search that found the message. The request fails with 409 if the queue was created again.
             * @default null
             */
            asOf?: string | null;
            /**
             * @description The body as text.
             * @default null
             */
            body?: string | null;
            /**
             * @description The body in Base64, instead of `body`.
             * @default null
             */
            bodyBase64?: string | null;
            /**
             * @description Free text that accompanies the body.
             * @default null
             */
            metadata?: string | null;
            /**
             * @description All headers.
             * @default null
             */
            tags?: {
                [key: string]: string;
            } | null;
            /**
             * @description The queue that gets the corrected message. By default a dead letter goes where a redrive would return it, and
             *     any other message stays in its queue.
             * @default null
             */
            to?: string | null;
        };
        /** @description The result of a request that removes messages. */
        Count: {
            /**
             * Format: int64
             * @description The number of messages.
             */
            count: number;
        };
        /** @description The dead letters that have the same origin and cause. */
        DeadLetterCause: {
            /** @description Their reason without its ids and numbers. Null for messages that are not dead letters. */
            cause?: string | null;
            /**
             * Format: int64
             * @description How many they are.
             */
            count: number;
            /** @description When the newest of them was stored, in RFC 3339. */
            lastAt: string;
            /** @description The queue that they came from, if it is one. */
            origin?: string | null;
        };
        /** @description Where a dead letter came from. */
        DeadLetterSource: {
            /** @description The binding that gave up on the message. */
            binding?: string | null;
            /** @description The channel, or the name of the external source. */
            channel: string;
            kind?: components["schemas"]["ChannelKind"] | null;
        };
        /** @description A definition of any type, without its revision and status. */
        Definition: {
            /** @description Its name. That of a rule is `KIND/PATTERN`. */
            name: string;
            /** @description A user's password, which no response has. If it replaces another, that one stays valid until it is retired. */
            password?: string | null;
            /** @description The `spec` that the `PUT` of its type takes. */
            spec: {
                [key: string]: unknown;
            };
            /** @description What it defines. */
            type: components["schemas"]["DefinitionType"];
        };
        /**
         * @description What happens to a definition.
         * @enum {string}
         */
        DefinitionAction: "create" | "update" | "delete";
        /** @description The change of one definition. */
        DefinitionChange: {
            /** @description What happens to it. */
            action: components["schemas"]["DefinitionAction"];
            /** @description The fields that change. */
            fields: components["schemas"]["FieldChange"][];
            /** @description Its name. */
            name: string;
            /** @description What it defines. */
            type: components["schemas"]["DefinitionType"];
            /** @description What the operator should know or do after the change. */
            warning?: string | null;
        };
        /** @description The changes that were made, or that a dry run would make. */
        DefinitionChanges: {
            /** @description The changes, by type and name. */
            changes: components["schemas"]["DefinitionChange"][];
            /** @description One sentence for each definition that `prune` does not delete. */
            kept: string[];
            /** @description Identifies these changes, and the revisions that they replace. */
            plan: string;
            /**
             * Format: int64
             * @description The number of items that the cluster has already.
             */
            unchanged: number;
        };
        /** @description The definitions that were made through the API. */
        DefinitionExport: {
            /**
             * Format: int64
             * @description How many others are left out, because they are in a node's configuration.
             */
            inFiles: number;
            /** @description The definitions, by type and name. */
            items: components["schemas"]["Definition"][];
            /** @description The prefix with its final dot, if the request had one. */
            prefix?: string | null;
        };
        /** @description The definitions that the cluster should have. */
        DefinitionSet: {
            /** @description The definitions, in any order. */
            items: components["schemas"]["Definition"][];
            /** @description The `plan` of a dry run. If the changes would now be others, nothing is done: 412. */
            plan?: string | null;
            /** @description Limits the request to what belongs to this prefix, such as `shop.`. */
            prefix?: string | null;
            /** @description Whether to delete the definitions that `items` lacks. */
            prune?: boolean;
        };
        /**
         * @description What a definition defines.
         * @enum {string}
         */
        DefinitionType: "rule" | "schedule" | "binding" | "quota" | "group" | "user";
        /** @description A channel for a first message. */
        ExampleChannel: {
            /** @description The kind: `queues` or `events_store`. */
            kind: components["schemas"]["ChannelKind"];
            /** @description The name. */
            name: string;
        };
        /** @description An exchange and its figures. */
        Exchange: {
            /** @description The arguments of its declaration. */
            arguments: {
                [key: string]: unknown;
            };
            /** @description Whether it is deleted with its last binding. */
            autoDelete: boolean;
            /**
             * Format: int64
             * @description The number of bindings from it.
             */
            bindingCount: number;
            /** @description Whether every virtual host has it, so that it cannot be deleted. */
            builtIn: boolean;
            /** @description The arguments that an imported policy adds. */
            defaults: {
                [key: string]: unknown;
            };
            /** @description Whether it was declared as durable. Every exchange survives a restart. */
            durable: boolean;
            /** @description Whether only other exchanges may send to it. */
            internal: boolean;
            /** @description Its name, after the prefix of its virtual host. `amq.default` is the default exchange. */
            name: string;
            /**
             * Format: int64
             * @description The messages that clients published to it since the nodes started. Null for the default exchange, whose messages
             *     only their queues count.
             */
            published?: number | null;
            /** @description `direct`, `fanout`, `topic`, `headers` or `x-delayed-message`. */
            type: string;
            /**
             * Format: int64
             * @description The messages that reached no queue and were dropped, since the nodes started.
             */
            unroutable: number;
        };
        /** @description A binding from an exchange to a queue or to another exchange. */
        ExchangeBinding: {
            /** @description The headers that a headers exchange matches. */
            arguments: {
                [key: string]: unknown;
            };
            /** @description Where they go. */
            destination: string;
            /** @description `queues` or `exchanges`. */
            destinationKind: components["schemas"]["ChannelKind"];
            /** @description The routing key or the pattern. */
            routingKey: string;
            /** @description The exchange that messages come from. */
            source: string;
        };
        /** @description An exchange with its bindings. */
        ExchangeDetails: components["schemas"]["Exchange"] & {
            /** @description Of the first 1000 bindings from it and the first 1000 to it, those whose two ends the caller may see. */
            bindings: components["schemas"]["ExchangeBinding"][];
            /** @description Whether the caller may delete it. */
            canDelete: boolean;
            /** @description The names of the nodes that did not respond. */
            missing: string[];
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
        };
        /** @description The next matches of an export. A page may be empty although `next` is set. */
        ExportPage: {
            /**
             * Format: int64
             * @description The number of delayed messages, which an export of the stored ones leaves out.
             */
            delayed?: number;
            /** @description The matching messages. */
            items: components["schemas"]["ExportedMessage"][];
            /** @description The `cursor` that continues the export, or null at its end. */
            next?: string | null;
            /**
             * Format: int64
             * @description The number of messages that were looked at.
             */
            scanned: number;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description How many of those could not be read, because they are corrupt or were removed at that moment.
             */
            unreadable: number;
            /**
             * Format: int64
             * @description On the first page, the number of events that the export leaves out because they are in or behind an open Kafka
             *     transaction.
             */
            withheld?: number;
        };
        /** @description A whole message, which is one line of an exported file. Empty fields are left out. */
        ExportedMessage: {
            /**
             * Format: int32
             * @description How many times a dead letter was delivered. An import ignores it.
             * @default null
             */
            attempts?: number | null;
            /**
             * @description The body, if it is text in UTF-8.
             * @default null
             */
            body?: string | null;
            /**
             * @description Any other body, in Base64.
             * @default null
             */
            bodyBase64?: string | null;
            /**
             * @description The channel that it was exported from. An import ignores it.
             * @default null
             */
            channel?: string | null;
            /**
             * @description The client id of the sender. An import by an authenticated caller uses that caller's name instead.
             * @default null
             */
            clientId?: string | null;
            /**
             * @description When a delayed message is due, in RFC 3339.
             * @default null
             */
            dueAt?: string | null;
            /**
             * @description The id. An import generates one if there is none.
             * @default null
             */
            id?: string | null;
            /** @default null */
            kafkaPartition?: components["schemas"]["RecordPartition"] | null;
            /**
             * @description Free text that accompanies the body.
             * @default
             */
            metadata?: string;
            /** @default null */
            partition?: components["schemas"]["MessagePartition"] | null;
            /** @default null */
            policy?: components["schemas"]["MessagePolicy"] | null;
            /**
             * @description Why it became a dead letter. An import ignores it.
             * @default null
             */
            reason?: string | null;
            /**
             * Format: int64
             * @description Its position there. An import ignores it.
             * @default null
             */
            sequence?: number | null;
            /** @default null */
            source?: components["schemas"]["DeadLetterSource"] | null;
            /**
             * @description Headers.
             * @default {}
             */
            tags?: {
                [key: string]: string;
            };
            /**
             * @description When it was stored there, in RFC 3339. An import ignores it.
             * @default null
             */
            time?: string | null;
        };
        /** @description An object whose events cannot be read. */
        FaultyObject: {
            /**
             * Format: int64
             * @description Its size, or null if it is missing.
             */
            actualBytes?: number | null;
            /** @description The channel or topic of its events. */
            channel: string;
            /**
             * Format: int64
             * @description The size that it should have.
             */
            expectedBytes: number;
            /**
             * Format: int64
             * @description The sequence of its first event in that channel.
             */
            firstSequence: number;
            /** @description Its name, after the bucket's prefix. */
            name: string;
            /**
             * Format: int64
             * @description The first sequence after its events.
             */
            nextSequence: number;
        };
        /** @description The change of one field. A password is shown as `(old)` or `(new)`. */
        FieldChange: {
            /** @description Its value afterward, or null if it is removed. */
            after?: string | null;
            /** @description Its value before, as text, or null if it is new. */
            before?: string | null;
            /** @description The field, such as `backoff.first`. */
            path: string;
        };
        /** @description An invalid field of a request. */
        FieldError: {
            /** @description What is wrong with it. */
            detail: string;
            /** @description A JSON pointer into the body, such as `/filter/tags.region`, or the name of a parameter or header. */
            pointer: string;
        };
        /** @description What became of the messages at the start of a part, at most 1000. After a dry run, only `messages` is counted. */
        FilePartResult: {
            /**
             * Format: int64
             * @description How many messages after that line were accepted. An import that continues there sends them again.
             */
            acceptedAfter: number;
            /**
             * Format: int64
             * @description How many were not stored, because the channel's `dedupBy` rule remembers their keys.
             */
            duplicates: number;
            /**
             * Format: int64
             * @description The number of messages that were read.
             */
            messages: number;
            next?: components["schemas"]["NextFilePart"] | null;
            /** @description The others, in order. */
            rejected: components["schemas"]["RejectedLines"][];
            /**
             * Format: int64
             * @description The `fromLine` that continues an import which stops here. If messages were rejected, it is the first of those.
             */
            resumeLine: number;
            /**
             * Format: int64
             * @description How many of them were stored.
             */
            stored: number;
        };
        /**
         * @description Conditions that a message must all meet, at most 16. A key is `tags.NAME`, `id`, `metadata`, `origin`, `reason` or
         *     `cause`. Its condition is a text, a list of texts, `{"prefix": TEXT}`, `{"exists": BOOLEAN}` or `{"not": CONDITION}`.
         */
        Filter: {
            [key: string]: unknown;
        };
        /** @description Something that needs attention. */
        Finding: {
            /** @description One sentence that says what to do. */
            advice: string;
            /** @description What kind of problem it is. */
            code: components["schemas"]["FindingCode"];
            kind?: components["schemas"]["ChannelKind"] | null;
            /**
             * Format: int64
             * @description Set if it stands for this many problems that are not listed.
             */
            omitted?: number | null;
            /** @description How urgent it is. */
            severity: components["schemas"]["Severity"];
            /** @description The name of the channel, binding or node that it concerns. */
            subject?: string | null;
            /** @description One sentence that says what is wrong. */
            summary: string;
        };
        /**
         * @description The kinds of problem.
         * @enum {string}
         */
        FindingCode: "no_leader" | "unhealthy_node" | "disk_full" | "clocks_differ" | "certificate_expiring" | "on_hold" | "backup_failing" | "backup_late" | "backup_incomplete" | "objects_missing" | "settings_differ" | "reload_failed" | "schedule_warning" | "binding_waiting" | "dead_letters" | "no_consumers" | "forwarding_stuck" | "queue_paused" | "sends_rejected" | "messages_dropped" | "consumers_stuck" | "group_behind" | "schedule_waiting" | "job_waiting" | "too_many_groups" | "quota_nearly_full" | "clients_throttled" | "packing_behind" | "bucket_failing" | "bucket_not_owned" | "compaction_unconfirmed" | "transaction_blocking" | "topic_setting_ignored" | "expires_before_offload" | "unauthenticated_source" | "diverged_data" | "rule_cannot_act" | "workers_saturated" | "retention_held" | "unreadable_document";
        /** @description A Kafka or native consumer group on one channel of stored events. */
        Group: {
            /** @description The channel, which is a topic to Kafka clients. */
            channel: string;
            /** @description Whether it has Kafka members on this channel, or its offsets are Kafka commits. */
            kafka: boolean;
            /**
             * Format: int64
             * @description The number of stored events after its offsets. Null if it has no offset yet.
             */
            lag?: number | null;
            /**
             * Format: int64
             * @description The number of its members. Null for a native group that subscribes to single partitions.
             */
            members?: number | null;
            /** @description The name of the group. */
            name: string;
            /**
             * Format: int64
             * @description For a Kafka group, the number of partitions that have records but no committed offset. `lag` leaves them out.
             */
            uncommittedPartitions: number;
        };
        /** @description What became of the messages of an import. After a dry run the counts are 0. */
        ImportResult: {
            /**
             * Format: int64
             * @description The number of messages that were not stored, because the channel's `dedupBy` rule remembers their keys.
             */
            duplicates: number;
            /** @description The other messages, in order. */
            rejected: components["schemas"]["RejectedMessage"][];
            /**
             * Format: int64
             * @description The number of messages that were stored.
             */
            stored: number;
        };
        /** @description A job and its progress. */
        Job: {
            /** @description Whether the job has not ended, and the caller may cancel it. */
            canCancel?: boolean;
            /** @description When it was started, in RFC 3339. */
            createdAt: string;
            /** @description The name of the caller that started it. */
            creator: string;
            /**
             * Format: int64
             * @description The number of messages that were redriven, moved, deleted or delivered.
             */
            done: number;
            /** @description Why the job waits or has failed. */
            error?: string | null;
            /** @description When it ended, in RFC 3339. */
            finishedAt?: string | null;
            /** @description The id. */
            id: string;
            /**
             * Format: int64
             * @description The number of messages that were looked at.
             */
            scanned: number;
            /**
             * Format: int64
             * @description Matches that were left alone, because they were in flight, have no target, or were about to become due.
             */
            skipped: number;
            /** @description What was requested. */
            spec: components["schemas"]["JobInput"];
            /** @description The state. */
            state: components["schemas"]["JobState"];
            /**
             * Format: int64
             * @description The number of messages to scan, as of the start.
             */
            total: number;
        };
        /**
         * @description What a job does with each matching message.
         * @enum {string}
         */
        JobAction: "redrive" | "move" | "delete" | "deliver";
        /** @description A job to start. It covers the messages that the queue holds at that moment, or held at `asOf`. */
        JobInput: {
            /** @description What to do. */
            action: components["schemas"]["JobAction"];
            /**
             * @description The `asOf` of a dry run or of a search. The job leaves the messages that arrived later, and is rejected with 409
             *     if the queue was deleted or created again.
             */
            asOf?: string | null;
            /** @description The queue. */
            channel: string;
            /** @description Conditions on tags and fields. */
            filter?: components["schemas"]["Filter"];
            /**
             * Format: int64
             * @description The max number of messages.
             */
            limit?: number | null;
            /**
             * Format: int32
             * @description The max number of messages per second.
             */
            rate?: number | null;
            /** @description Only the messages with these sequences, at most 1000. */
            sequences?: number[] | null;
            state?: components["schemas"]["BrowseState"] | null;
            /** @description Text that a message must contain in any case: in its id, metadata, body, tags or reason, also if JSON escaped it. */
            text?: string | null;
            /** @description The target queue. A move needs it. */
            to?: string | null;
        };
        /** @description What a job would do. */
        JobPreview: {
            /** @description Start the job with this, so that it takes only what was counted. */
            asOf?: string | null;
            /**
             * Format: int64
             * @description The number of matching messages.
             */
            count: number;
            /** @description Whether the whole queue was counted. If not, `count` is a lower bound. */
            exact: boolean;
            /**
             * Format: int64
             * @description How many of the job's `sequences` it would skip, because they are in flight.
             */
            inFlight?: number;
            /**
             * Format: int64
             * @description The number of stored messages in the queue, or of delayed ones if the job takes those.
             */
            total: number;
        };
        /**
         * @description The state of a job.
         * @enum {string}
         */
        JobState: "running" | "waiting" | "done" | "canceled" | "failed";
        /** @description A Kafka consumer group, on one topic. */
        KafkaGroup: {
            /** @description The assignor that its members use; empty unless it is stable. */
            assignor: string;
            /**
             * Format: int64
             * @description The sum of the lags in `offsets`.
             */
            lag: number;
            /** @description Its members, by id. */
            members: components["schemas"]["KafkaMember"][];
            /** @description The group id. */
            name: string;
            /** @description The partitions in which it has committed an offset. */
            offsets: components["schemas"]["KafkaOffset"][];
            /** @description Kafka's name for its state: `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`. */
            state: string;
        };
        /** @description A header of a Kafka record. */
        KafkaHeader: {
            /** @description The name, which may be repeated. */
            name: string;
            /** @description The value, unless it is null. */
            value?: string | null;
        };
        /** @description A member of a Kafka consumer group. */
        KafkaMember: {
            /** @description Its client id. */
            clientId: string;
            /** @description Its IP address. */
            host: string;
            /** @description The member id that the broker assigned. */
            id: string;
            /** @description The `group.instance.id` of a static member. */
            instanceId?: string | null;
            /** @description The partitions of this topic that it consumes. */
            partitions: number[];
        };
        /** @description The committed offset of a Kafka consumer group in one partition. */
        KafkaOffset: {
            /**
             * Format: int64
             * @description The number of stored records from that offset on, without aborted ones. In a compacted topic, it may include
             *     removed ones.
             */
            lag: number;
            /**
             * Format: int64
             * @description The offset of the next record that the group consumes.
             */
            offset: number;
            /**
             * Format: int32
             * @description The partition.
             */
            partition: number;
        };
        /** @description What a Kafka consumer gets with the value of a record. Binary keys and values are in hexadecimal after `0x`. */
        KafkaRecord: {
            /** @description The headers, in order. */
            headers: components["schemas"]["KafkaHeader"][];
            /** @description The key. An empty one is two quotation marks. */
            key?: string | null;
            /** @description The time that its producer gave it, in RFC 3339. */
            time?: string | null;
        };
        /** @description A backup that the cluster has recorded. */
        KeptBackup: {
            /** @description What it lacks, if it is incomplete. */
            gap?: string | null;
            /** @description Its id. */
            id: string;
            /** @description What the cluster knows about it. */
            state: components["schemas"]["BackupState"];
        };
        /** @description The ways to sign in. */
        Login: {
            oidc?: components["schemas"]["OidcLogin"] | null;
            /** @description Whether users can log in, with the bearer token `NAME:PASSWORD` or with HTTP Basic. */
            password?: boolean;
            /** @description Whether the broker accepts a JWT as a bearer token. */
            token: boolean;
        };
        /** @description A member of the cluster. */
        Member: {
            /** @description The peer address. */
            address: string;
            /**
             * Format: int64
             * @description The free space on its disk in bytes. Null if it did not report.
             */
            diskFree?: number | null;
            /** @description `healthy`, or what is wrong. */
            health: string;
            /** @description The node id. */
            id: string;
            /**
             * Format: int64
             * @description The number of log entries that it is behind the leader.
             */
            lag?: number | null;
            /** @description The name. */
            name: string;
            /** @description `leader`, `follower`, `replica` or `learner`. */
            role: string;
            /** @description The version of its program. Null if it did not report. */
            version?: string | null;
        };
        /** @description A stored message. */
        Message: {
            /**
             * Format: int32
             * @description How many times a dead letter was delivered before it died, if that was recorded.
             */
            attempts?: number | null;
            /**
             * Format: int64
             * @description For a message behind its key: the sequence of the oldest message of that key, which must be settled first.
             */
            blockedBy?: number | null;
            /** @description The body, if it is UTF-8. */
            body?: string | null;
            /** @description The body in Base64, if it is not UTF-8. */
            bodyBase64?: string | null;
            /** @description `summary` with `*` for its ids and numbers, by which dead letters are grouped. */
            cause?: string | null;
            /** @description The client id of the sender. */
            clientId: string;
            /** @description Names a delayed message in place of a sequence. */
            delayedId?: string | null;
            /** @description When a delayed message is due, in RFC 3339. */
            dueAt?: string | null;
            /** @description When the message expires, in RFC 3339. */
            expiresAt?: string | null;
            holder?: components["schemas"]["MessageHolder"] | null;
            /** @description The id. */
            id: string;
            /** @description When the lease of a message in flight ends unless it is extended, in RFC 3339. */
            leaseUntil?: string | null;
            limitedBy?: components["schemas"]["Restriction"] | null;
            /** @description Free text that accompanies the body. */
            metadata: string;
            /** @description When the backoff or the wait of a message ends, in RFC 3339. */
            nextAttemptAt?: string | null;
            /**
             * Format: int64
             * @description The event's offset in that partition.
             */
            offset?: number | null;
            /** @description The queue that a dead letter came from, and to which a redrive returns it. */
            origin?: string | null;
            /**
             * Format: int32
             * @description The Kafka partition of a stored event. An event that was deleted from its partition may have none.
             */
            partition?: number | null;
            partitionHints?: components["schemas"]["MessagePartition"] | null;
            policy?: components["schemas"]["MessagePolicy"] | null;
            /** @description Why the message became a dead letter. */
            reason?: string | null;
            /**
             * Format: int32
             * @description The number of deliveries so far.
             */
            receiveCount: number;
            record?: components["schemas"]["KafkaRecord"] | null;
            /**
             * Format: int64
             * @description The position in the channel. A delayed message has none yet.
             */
            sequence?: number | null;
            /**
             * Format: int64
             * @description The size of the whole body.
             */
            size: number;
            source?: components["schemas"]["DeadLetterSource"] | null;
            status?: components["schemas"]["MessageStatus"] | null;
            /** @description The part of `reason` that says what went wrong. */
            summary?: string | null;
            /** @description Headers. */
            tags: {
                [key: string]: string;
            };
            /** @description When the message was stored in this channel, in RFC 3339. */
            time: string;
            /** @description Whether the body is cut. */
            truncated: boolean;
        };
        /** @description The client that holds a message. */
        MessageHolder: {
            /** @description Its IP address. A binding has none. */
            address?: string | null;
            /** @description The client id. */
            clientId: string;
            /** @description The name of the node that it is connected to. */
            node: string;
            /** @description When the message was delivered, in RFC 3339. */
            since: string;
        };
        /** @description Messages to send to a queue, or to store as events. */
        MessageImport: {
            /** @description At most 1000 messages, in order. If one is malformed, none is stored. */
            messages: components["schemas"]["ExportedMessage"][];
        };
        /** @description A message to send to a queue, or as an event. */
        MessageInput: {
            /**
             * @description The body as text.
             * @default null
             */
            body?: string | null;
            /**
             * @description The body in Base64, instead of `body`.
             * @default null
             */
            bodyBase64?: string | null;
            /**
             * @description The id. The broker generates one by default.
             * @default null
             */
            id?: string | null;
            /**
             * @description Free text that accompanies the body.
             * @default
             */
            metadata?: string;
            /** @default null */
            partitionHints?: components["schemas"]["MessagePartition"] | null;
            /** @default null */
            policy?: components["schemas"]["MessagePolicy"] | null;
            /**
             * @description Headers.
             * @default {}
             */
            tags?: {
                [key: string]: string;
            };
        };
        /** @description Partitioning hints, which the broker passes from the sender to the consumer. */
        MessagePartition: {
            /**
             * @description The partition key.
             * @default
             */
            key?: string;
            /**
             * Format: int32
             * @description The partition number.
             * @default 0
             */
            number?: number;
            /**
             * @description The topic.
             * @default
             */
            topic?: string;
        };
        /** @description When a queue message is delivered, and how many times. */
        MessagePolicy: {
            /**
             * @description Where the message goes after its last delivery.
             * @default
             */
            deadLetterQueue?: string;
            /**
             * Format: int32
             * @description The delay before the first delivery.
             * @default 0
             */
            delaySeconds?: number;
            /**
             * Format: int32
             * @description The time to live; 0 means no expiration.
             * @default 0
             */
            expirationSeconds?: number;
            /**
             * Format: int32
             * @description The max number of deliveries; 0 means the broker's limit.
             * @default 0
             */
            maxReceiveCount?: number;
        };
        /**
         * @description What a queue message is waiting for.
         * @enum {string}
         */
        MessageStatus: "ready" | "in_flight" | "behind_key" | "backing_off" | "delayed" | "limited";
        /** @description A topic that accepts only copies from its source. */
        Mirror: {
            /** @description The next offset to copy in each partition, by number. */
            endOffsets: number[];
            /** @description The first offset that each partition still has, by number. */
            startOffsets?: number[];
            /** @description The name of the topic. */
            topic: string;
        };
        /** @description What a request did to a mirror. */
        MirrorChange: {
            /** @description `create`, `grow` or `keep`. */
            change: string;
            /** @description One sentence for each of the source's settings that does not apply here. */
            warnings: string[];
        };
        /** @description Describes the source of a mirror. */
        MirrorInput: {
            /** @description The keys that are set on the source topic. Unknown ones are left out, with a warning. */
            config?: {
                [key: string]: string;
            };
            /** @description The keys that the source topic takes from its brokers. They are set where this broker would behave differently. */
            defaults?: {
                [key: string]: string;
            };
            /**
             * Format: int32
             * @description The number of partitions.
             */
            partitions: number;
        };
        /** @description A committed offset in one partition. */
        MirrorOffset: {
            /** @description The text that was committed with it. */
            metadata?: string;
            /**
             * Format: int64
             * @description The offset of the next record to consume. It must not be beyond the mirror's end.
             */
            offset: number;
            /**
             * Format: int32
             * @description The partition.
             */
            partition: number;
        };
        /** @description A consumer group's offsets in the source of a mirror. */
        MirrorOffsets: {
            /** @description The group id. */
            group: string;
            /** @description Its offsets. */
            offsets: components["schemas"]["MirrorOffset"][];
        };
        /** @description Where the next part of a file starts, and how large it should be. */
        NextFilePart: {
            /** @description Its size, unless the file ends earlier. */
            bytes: number;
            /** @description It starts this many bytes after the start of the part that was sent. */
            consumed: number;
            /** @description Its `cursor`. */
            cursor: string;
        };
        /** @description The progress of a subscriber. */
        Offset: {
            /**
             * Format: int64
             * @description The number of stored events after it.
             */
            lag: number;
            /**
             * Format: int64
             * @description For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
             *     their sum, and `sequence` is that far behind the topic's last event.
             */
            partitions?: number | null;
            /**
             * Format: int64
             * @description The sequence of the last event that counts as received.
             */
            sequence: number;
        };
        /** @description An OpenID Connect provider, for the authorization code flow with PKCE. */
        OidcLogin: {
            /** @description The id of the public client. */
            clientId: string;
            /** @description The provider's URL. */
            issuer: string;
            /** @description The scopes to request, separated by spaces. */
            scope: string;
        };
        /** @description The state of the whole broker. Totals and history count only the channels that the caller may see. */
        Overview: {
            backups?: components["schemas"]["Backups"] | null;
            /** @description Whether the node has a bucket. */
            hasBucket?: boolean;
            /** @description Up to an hour of samples, the oldest first. Empty if a policy limits what the caller sees. */
            history: components["schemas"]["Sample"][];
            /** @description The name of the leader, or null if there is none. */
            leader?: string | null;
            /** @description The names of the nodes that did not respond. */
            missing: string[];
            /** @description The name of the node that responded. */
            node: string;
            /**
             * Format: int64
             * @description The number of nodes; 1 for a standalone node.
             */
            nodes: number;
            /** @description The broker's clock, in RFC 3339. Compute ages from this. */
            now: string;
            /** @description What needs attention, the most severe first. */
            problems: components["schemas"]["Finding"][];
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /** @description Current figures. */
            totals: components["schemas"]["OverviewTotals"];
        };
        /** @description Sums over all channels. */
        OverviewTotals: {
            /**
             * Format: int64
             * @description Queue messages that wait for their next delivery after a failed one. They do not count as `ready`.
             */
            backingOff?: number;
            /**
             * Format: int64
             * @description Queue messages that wait until an earlier one of their key is settled. They do not count as `ready`.
             */
            behindKey?: number;
            /**
             * Format: int64
             * @description The size of the stored messages before compression.
             */
            bytes: number;
            /**
             * Format: int64
             * @description The number of channels.
             */
            channels: number;
            /**
             * Format: int64
             * @description Connected consumers and subscribers.
             */
            consumers: number;
            /**
             * Format: int64
             * @description Messages in dead-letter queues. They also count as `ready`.
             */
            deadLetters: number;
            /**
             * Format: int64
             * @description Messages that are not due yet.
             */
            delayed: number;
            /**
             * Format: int64
             * @description Messages settled or delivered to subscribers so far.
             */
            delivered: number;
            /**
             * Format: int64
             * @description Queue messages that were delivered and are not settled yet.
             */
            inFlight: number;
            /**
             * Format: int64
             * @description Queue messages that a limit, a wait or the pause of a key holds back. They do not count as `ready`.
             */
            limited?: number;
            /**
             * Format: int64
             * @description The size of the stored events that are in the bucket instead.
             */
            offloadedBytes?: number;
            /**
             * Format: int64
             * @description Queue messages that wait for a consumer.
             */
            ready: number;
            /**
             * Format: int64
             * @description Messages sent so far. The difference between two responses gives a live rate.
             */
            sent: number;
            /**
             * Format: int64
             * @description Their size in the log of each node.
             */
            storedBytes: number;
        };
        /** @description One page of a list. */
        Page_AuditRecord: {
            /** @description The items of this page. */
            items: {
                /** @description What was done, such as `channel.purge`. */
                action: string;
                /** @description The name of the caller. Empty if it had none. */
                actor: string;
                /** @description The caller's IP address. */
                address: string;
                /** @description The arguments. */
                details: {
                    [key: string]: unknown;
                };
                /**
                 * Format: int64
                 * @description The position in the trail.
                 */
                sequence: number;
                /** @description What it was done to, such as `queues/orders`. */
                target: string;
                /** @description When it happened, in RFC 3339. */
                time: string;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Binding: {
            /** @description The items of this page. */
            items: {
                /** @description Whether the caller may pause it, try it and skip its messages. */
                canControl?: boolean;
                /** @description The name. */
                name: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null for a binding from a file.
                 */
                revision?: number | null;
                /** @description Whether a definition by the API exists and is ignored, because a file has a binding of this name. */
                shadowed: boolean;
                /** @description Where it is defined. */
                source: components["schemas"]["BindingOrigin"];
                /** @description The definition, as in a bindings file. The secrets of one from a file are masked. */
                spec: {
                    [key: string]: unknown;
                };
                /** @description What it is doing. */
                status: components["schemas"]["BindingStatus"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Channel: {
            /** @description The items of this page. */
            items: {
                /**
                 * Format: int64
                 * @description Queue messages that wait for their next delivery after a failed one. They do not count as `ready`.
                 */
                backingOff?: number;
                /**
                 * Format: int64
                 * @description Queue messages that wait until an earlier one of their key is settled. They do not count as `ready`.
                 */
                behindKey?: number;
                /**
                 * Format: int64
                 * @description The size of the stored messages before compression.
                 */
                bytes: number;
                /**
                 * Format: int64
                 * @description Connected consumers or subscribers.
                 */
                consumers: number;
                /**
                 * Format: int64
                 * @description How many of the queue's messages are dead letters, including those in flight.
                 */
                deadLetterCount?: number;
                /** @description Whether this is a queue that holds dead letters. */
                deadLetters: boolean;
                /**
                 * Format: int64
                 * @description Messages that are not due yet.
                 */
                delayed: number;
                /**
                 * Format: int64
                 * @description Queue messages that were delivered and are not settled yet.
                 */
                inFlight: number;
                /** @description The kind. */
                kind: components["schemas"]["ChannelKind"];
                /**
                 * Format: int64
                 * @description Queue messages that a limit, a wait or the pause of a key holds back. They do not count as `ready`.
                 */
                limited?: number;
                /** @description Whether the channel mirrors a topic of another cluster, and so rejects every other writer. */
                mirror?: boolean;
                /** @description The name. */
                name: string;
                /**
                 * Format: int64
                 * @description The size of the stored events that are in the bucket instead.
                 */
                offloadedBytes?: number;
                /** @description When the oldest message was stored, in RFC 3339. */
                oldestAt?: string | null;
                /** @description Whether this is a queue whose deliveries are paused. */
                paused?: boolean;
                /**
                 * Format: int64
                 * @description How many keys of the queue are paused.
                 */
                pausedKeys?: number;
                /**
                 * Format: int64
                 * @description Queue messages that wait for a consumer, or the number of stored events.
                 */
                ready: number;
                /**
                 * Format: int64
                 * @description Their size in the log of each node.
                 */
                storedBytes: number;
                /** @description Counters since the channel was created. */
                totals: components["schemas"]["ChannelTotals"];
                /**
                 * Format: int64
                 * @description The size of those that are not compressed yet.
                 */
                unpackedBytes: number;
                /** @description Until when a consumer has postponed the whole queue, in RFC 3339. */
                waitUntil?: string | null;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Client: {
            /** @description The items of this page. */
            items: {
                /** @description Its IP address. Empty for a binding. */
                address: string;
                /** @description The channels that it has used on this connection. */
                channels: components["schemas"]["ClientChannel"][];
                /** @description The client id. If the client has authenticated under another name, that follows in parentheses. */
                clientId: string;
                /**
                 * Format: int64
                 * @description The queue messages that it has received and not settled.
                 */
                inFlight: number;
                /** @description The name that its rights and quotas go by: the authenticated one, or else the client id. */
                name?: string;
                /** @description The name of the node that it is connected to. */
                node: string;
                /** @description The limits that have throttled it on this node in the last minute, on any connection. Absent if there are none. */
                throttled?: components["schemas"]["Throttling"][];
                /** @description Whether the connection uses a user's previous password. Retiring that password closes it. */
                usesPreviousPassword?: boolean;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Exchange: {
            /** @description The items of this page. */
            items: {
                /** @description The arguments of its declaration. */
                arguments: {
                    [key: string]: unknown;
                };
                /** @description Whether it is deleted with its last binding. */
                autoDelete: boolean;
                /**
                 * Format: int64
                 * @description The number of bindings from it.
                 */
                bindingCount: number;
                /** @description Whether every virtual host has it, so that it cannot be deleted. */
                builtIn: boolean;
                /** @description The arguments that an imported policy adds. */
                defaults: {
                    [key: string]: unknown;
                };
                /** @description Whether it was declared as durable. Every exchange survives a restart. */
                durable: boolean;
                /** @description Whether only other exchanges may send to it. */
                internal: boolean;
                /** @description Its name, after the prefix of its virtual host. `amq.default` is the default exchange. */
                name: string;
                /**
                 * Format: int64
                 * @description The messages that clients published to it since the nodes started. Null for the default exchange, whose messages
                 *     only their queues count.
                 */
                published?: number | null;
                /** @description `direct`, `fanout`, `topic`, `headers` or `x-delayed-message`. */
                type: string;
                /**
                 * Format: int64
                 * @description The messages that reached no queue and were dropped, since the nodes started.
                 */
                unroutable: number;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Group: {
            /** @description The items of this page. */
            items: {
                /** @description The channel, which is a topic to Kafka clients. */
                channel: string;
                /** @description Whether it has Kafka members on this channel, or its offsets are Kafka commits. */
                kafka: boolean;
                /**
                 * Format: int64
                 * @description The number of stored events after its offsets. Null if it has no offset yet.
                 */
                lag?: number | null;
                /**
                 * Format: int64
                 * @description The number of its members. Null for a native group that subscribes to single partitions.
                 */
                members?: number | null;
                /** @description The name of the group. */
                name: string;
                /**
                 * Format: int64
                 * @description For a Kafka group, the number of partitions that have records but no committed offset. `lag` leaves them out.
                 */
                uncommittedPartitions: number;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Job: {
            /** @description The items of this page. */
            items: {
                /** @description Whether the job has not ended, and the caller may cancel it. */
                canCancel?: boolean;
                /** @description When it was started, in RFC 3339. */
                createdAt: string;
                /** @description The name of the caller that started it. */
                creator: string;
                /**
                 * Format: int64
                 * @description The number of messages that were redriven, moved, deleted or delivered.
                 */
                done: number;
                /** @description Why the job waits or has failed. */
                error?: string | null;
                /** @description When it ended, in RFC 3339. */
                finishedAt?: string | null;
                /** @description The id. */
                id: string;
                /**
                 * Format: int64
                 * @description The number of messages that were looked at.
                 */
                scanned: number;
                /**
                 * Format: int64
                 * @description Matches that were left alone, because they were in flight, have no target, or were about to become due.
                 */
                skipped: number;
                /** @description What was requested. */
                spec: components["schemas"]["JobInput"];
                /** @description The state. */
                state: components["schemas"]["JobState"];
                /**
                 * Format: int64
                 * @description The number of messages to scan, as of the start.
                 */
                total: number;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Mirror: {
            /** @description The items of this page. */
            items: {
                /** @description The next offset to copy in each partition, by number. */
                endOffsets: number[];
                /** @description The first offset that each partition still has, by number. */
                startOffsets?: number[];
                /** @description The name of the topic. */
                topic: string;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_QueueKey: {
            /** @description The items of this page. */
            items: {
                /**
                 * Format: int64
                 * @description Its unsettled messages, including those in flight. Delayed ones do not count.
                 */
                backlog: number;
                /**
                 * Format: int64
                 * @description How many of them are in flight.
                 */
                inFlight: number;
                /** @description The key. It is empty for the messages without the tag, and null if it exceeds 1 KiB, cannot be read or is `keyless`. */
                key?: string | null;
                /** @description Whether this entry stands for the messages that got no key, such as those that were sent before the rule was set. */
                keyless: boolean;
                limitedBy?: components["schemas"]["Restriction"] | null;
                /** @description When the oldest of them was stored, in RFC 3339. */
                oldestAt?: string | null;
                /** @description Whether an operator has paused the key. */
                paused: boolean;
                /** @description Until when a consumer has postponed the key, in RFC 3339. */
                waitUntil?: string | null;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Quota: {
            /** @description The items of this page. */
            items: {
                /** @description The limits among them, as numbers. */
                limits: components["schemas"]["QuotaLimits"];
                /** @description Its name. */
                name: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null in the dry run of a new quota.
                 */
                revision?: number | null;
                /** @description The settings by name, as they were written. */
                spec: {
                    [key: string]: unknown;
                };
                /** @description What its channels hold. A dry run reports the usage before the change. */
                status: components["schemas"]["QuotaStatus"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Rule: {
            /** @description The items of this page. */
            items: {
                /** @description The kind of its channels: `queues`, `events_store` or `events`. */
                kind: components["schemas"]["ChannelKind"];
                /** @description A channel's name, in which `*` stands for one segment and a final `>` for all remaining ones. */
                pattern: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null for a rule from a file.
                 */
                revision?: number | null;
                /** @description Whether a definition by the API exists and is ignored, because a file has a rule of this kind and pattern. */
                shadowed: boolean;
                /** @description Where it is defined. */
                source: components["schemas"]["BindingOrigin"];
                /** @description The settings by name, as in a configuration file. */
                spec: {
                    [key: string]: unknown;
                };
                /** @description Whether it is in force. */
                status: components["schemas"]["RuleStatus"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Schedule: {
            /** @description The items of this page. */
            items: {
                /** @description The name. */
                name: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null for a schedule from a file.
                 */
                revision?: number | null;
                /** @description Whether a definition by the API exists and is ignored, because a file has a schedule of this name. */
                shadowed: boolean;
                /** @description Where it is defined. */
                source: components["schemas"]["BindingOrigin"];
                /** @description The definition. Its message is empty for a caller that may not read the channel. */
                spec: components["schemas"]["ScheduleSpec"];
                /** @description What it is doing. */
                status: components["schemas"]["ScheduleStatus"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Setting: {
            /** @description The items of this page. */
            items: {
                /** @description The key. */
                key: string;
                /** @description Where the value came from. */
                origin: string;
                /** @description The value. Secrets are masked. */
                value: string;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Subscriber: {
            /** @description The items of this page. */
            items: {
                /**
                 * Format: int64
                 * @description The number of stored events that it has not received.
                 */
                lag: number;
                /**
                 * Format: int64
                 * @description The number of its open subscriptions.
                 */
                members: number;
                /** @description The client id or the name of the group. */
                name: string;
                /**
                 * Format: int64
                 * @description For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
                 *     their sum, and `sequence` is that far behind the topic's last event.
                 */
                partitions?: number | null;
                /**
                 * Format: int64
                 * @description The sequence of the last event that it received.
                 */
                sequence: number;
                /** @description Which of the two it is. */
                type: components["schemas"]["SubscriberType"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_Transaction: {
            /** @description The items of this page. */
            items: {
                /**
                 * Format: int64
                 * @description How long it has been open, in milliseconds.
                 */
                ageMs: number;
                /** @description When it began, in RFC 3339. */
                beganAt: string;
                /** @description Whether the caller may abort it. */
                canAbort: boolean;
                /**
                 * Format: int64
                 * @description The log entry at which it began. It tells this transaction from the others of the same id.
                 */
                firstEntry: number;
                /** @description Up to 100 groups whose offsets it would commit, by name. */
                groups: string[];
                /**
                 * Format: int64
                 * @description The number of records that it has written.
                 */
                records: number;
                /**
                 * Format: int32
                 * @description The age at which the broker aborts it, in milliseconds.
                 */
                timeoutMs: number;
                /** @description The topics to which it has written, by name. */
                topics: components["schemas"]["TransactionTopic"][];
                /** @description The `transactional.id` of its producer. */
                transactionalId: string;
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_User: {
            /** @description The items of this page. */
            items: {
                /** @description Whether its previous password is still valid too. */
                hasPreviousPassword?: boolean;
                /** @description Its name. */
                name: string;
                /** @description Whether it has no password yet, and so cannot log in. Only a definitions file creates such a user. */
                needsPassword?: boolean;
                /** @description When its password was set, in RFC 3339. */
                passwordChangedAt: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null in the dry run of a new user.
                 */
                revision?: number | null;
                /** @description Its groups and grants. */
                spec: components["schemas"]["UserSpec"];
                /** @description What follows from the configuration of the node that responds. */
                status: components["schemas"]["UserStatus"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description One page of a list. */
        Page_UserGroup: {
            /** @description The items of this page. */
            items: {
                /** @description Its name. */
                name: string;
                /**
                 * Format: int64
                 * @description The value for `If-Match`. Null in the dry run of a new group.
                 */
                revision?: number | null;
                /** @description Its grants. */
                spec: components["schemas"]["UserGroupSpec"];
            }[];
            /** @description The names of the nodes that did not respond. Their part is not included. */
            missing: string[];
            /** @description The `cursor` of the next page, or null after the last page. */
            next?: string | null;
            /** @description Whether the node had no leader and responded from its own state, which may be outdated. */
            stale: boolean;
            /**
             * Format: int64
             * @description The number of items in all pages, if it is known.
             */
            total?: number | null;
        };
        /** @description The body of every error response, as in RFC 9457. */
        Problem: {
            /** @description What happened and what to do. */
            detail: string;
            /** @description The invalid fields of the request. */
            errors?: components["schemas"]["FieldError"][];
            /**
             * Format: int32
             * @description The HTTP status. 503 means that nothing was done, and 504 that the outcome is unknown.
             */
            status: number;
            /** @description The text of the HTTP status. */
            title: string;
            /** @description A stable name for programs, such as `urn:kubemq:problem:not-found`. */
            type: string;
        };
        /** @description What an AMQP client or an import has declared about a queue. */
        QueueDeclaration: {
            /** @description The arguments of its declaration. */
            arguments: {
                [key: string]: unknown;
            };
            /** @description Whether it is deleted with its last consumer. */
            autoDelete: boolean;
            /** @description The arguments that an imported policy adds. */
            defaults: {
                [key: string]: unknown;
            };
            /** @description Whether it was declared as durable. Every queue survives a restart. */
            durable: boolean;
            /** @description Whether it ends with the connection that declared it. */
            exclusive: boolean;
        };
        /** @description A key from `fairBy` or `orderBy` that has messages or is paused. */
        QueueKey: {
            /**
             * Format: int64
             * @description Its unsettled messages, including those in flight. Delayed ones do not count.
             */
            backlog: number;
            /**
             * Format: int64
             * @description How many of them are in flight.
             */
            inFlight: number;
            /** @description The key. It is empty for the messages without the tag, and null if it exceeds 1 KiB, cannot be read or is `keyless`. */
            key?: string | null;
            /** @description Whether this entry stands for the messages that got no key, such as those that were sent before the rule was set. */
            keyless: boolean;
            limitedBy?: components["schemas"]["Restriction"] | null;
            /** @description When the oldest of them was stored, in RFC 3339. */
            oldestAt?: string | null;
            /** @description Whether an operator has paused the key. */
            paused: boolean;
            /** @description Until when a consumer has postponed the key, in RFC 3339. */
            waitUntil?: string | null;
        };
        /** @description Limits for some channels together, and for each of some clients. */
        Quota: {
            /** @description The limits among them, as numbers. */
            limits: components["schemas"]["QuotaLimits"];
            /** @description Its name. */
            name: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null in the dry run of a new quota.
             */
            revision?: number | null;
            /** @description The settings by name, as they were written. */
            spec: {
                [key: string]: unknown;
            };
            /** @description What its channels hold. A dry run reports the usage before the change. */
            status: components["schemas"]["QuotaStatus"];
        };
        /** @description Creates or replaces a quota. */
        QuotaInput: {
            /**
             * @description The settings by name: the list `channels` with `maxBytes` and `maxChannels`, and the list `clients` with
             *     `maxConnections`, `maxSendRate` and `maxSendByteRate`.
             */
            spec: {
                [key: string]: unknown;
            };
        };
        /** @description The limits of a quota. Those that it does not set are null. */
        QuotaLimits: {
            /**
             * Format: int64
             * @description The max stored size of its channels together.
             */
            maxBytes?: number | null;
            /**
             * Format: int64
             * @description The max number of its channels.
             */
            maxChannels?: number | null;
            /**
             * Format: int64
             * @description The max number of connections of each client to each node.
             */
            maxConnections?: number | null;
            /**
             * Format: int64
             * @description The max number of bytes per second from each client to each node.
             */
            maxSendByteRate?: number | null;
            /**
             * Format: int64
             * @description The max number of messages per second from each client to each node.
             */
            maxSendRate?: number | null;
        };
        /** @description What the queues and stored-event channels of a quota hold, and which clients it throttles. */
        QuotaStatus: {
            /**
             * Format: int64
             * @description Their stored size, including delayed messages.
             */
            bytes: number;
            /**
             * Format: int64
             * @description Their number, including partitions.
             */
            channels: number;
            /** @description The clients that it has delayed or rejected in the last minute. Absent if there are none. */
            throttled?: components["schemas"]["Throttling"][];
        };
        /** @description The partition of a Kafka record. */
        RecordPartition: {
            /**
             * Format: int32
             * @description Its number, from 0.
             */
            number: number;
            /**
             * Format: int32
             * @description The number of partitions of the topic.
             */
            of: number;
        };
        /** @description Consecutive messages of a file that were rejected for the same reason. */
        RejectedLines: {
            /** @description Why they were rejected, or that their outcome is unknown. */
            error: string;
            /**
             * Format: int64
             * @description The line of the first.
             */
            first: number;
            /**
             * Format: int64
             * @description The line of the last.
             */
            last: number;
        };
        /** @description A message that an import could not store. */
        RejectedMessage: {
            /** @description Why it was rejected, or that its outcome is unknown. */
            error: string;
            /** @description Its index in `messages`, from 0. */
            index: number;
        };
        /** @description Moves an offset. Open subscriptions end with a retryable status, and resume at the new offset. */
        Reset: {
            /** @description Reports the result, but changes nothing. */
            dryRun?: boolean;
            /** @description The next event to receive. */
            to: components["schemas"]["ResetTarget"];
        };
        /** @description The result of a reset. */
        ResetResult: {
            /** @description The offset after it. */
            after: components["schemas"]["Offset"];
            /** @description The offset before the reset. */
            before: components["schemas"]["Offset"];
        };
        /** @description The next event that a subscriber receives. */
        ResetTarget: number | string;
        /**
         * @description A limit, wait or pause that holds back messages.
         * @enum {string}
         */
        Restriction: "message_wait" | "key_pause" | "key_wait" | "queue_wait" | "queue_pause" | "max_in_flight_per_key" | "max_in_flight" | "max_delivery_rate_per_key" | "max_delivery_rate";
        /** @description Settings for all channels of one kind whose names match a pattern. */
        Rule: {
            /** @description The kind of its channels: `queues`, `events_store` or `events`. */
            kind: components["schemas"]["ChannelKind"];
            /** @description A channel's name, in which `*` stands for one segment and a final `>` for all remaining ones. */
            pattern: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null for a rule from a file.
             */
            revision?: number | null;
            /** @description Whether a definition by the API exists and is ignored, because a file has a rule of this kind and pattern. */
            shadowed: boolean;
            /** @description Where it is defined. */
            source: components["schemas"]["BindingOrigin"];
            /** @description The settings by name, as in a configuration file. */
            spec: {
                [key: string]: unknown;
            };
            /** @description Whether it is in force. */
            status: components["schemas"]["RuleStatus"];
        };
        /** @description Creates or replaces a rule. */
        RuleInput: {
            /** @description The settings by name, as in a configuration file, without `kind` and `pattern`. */
            spec: {
                [key: string]: unknown;
            };
        };
        /** @description Whether a rule is in force. */
        RuleStatus: {
            /** @description Why it is not `active`. */
            error?: string | null;
            /** @description `active`, or `differs` if the nodes' files disagree about it. */
            state: string;
            /** @description Which settings of this rule, or of the rule for its dead-letter queue, cannot act on dead letters. */
            warnings?: string[];
        };
        /** @description Rates and backlog during ten seconds. */
        Sample: {
            /**
             * Format: int64
             * @description Unsettled queue messages.
             */
            backlog: number;
            /**
             * Format: double
             * @description Messages settled or delivered to subscribers per second.
             */
            delivered: number;
            /**
             * Format: double
             * @description Messages sent per second.
             */
            sent: number;
            /** @description The end of the interval, in RFC 3339. */
            time: string;
        };
        /** @description A complete backup in the bucket. */
        SavedBackup: {
            /**
             * Format: int64
             * @description Its size, without the offloaded events that it names.
             */
            bytes: number;
            /** @description Its id, for `kubemq backup restore --id`. */
            id: string;
            /** @description The point in time that it holds, in RFC 3339. */
            savedAt: string;
        };
        /** @description A schedule and its state. */
        Schedule: {
            /** @description The name. */
            name: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null for a schedule from a file.
             */
            revision?: number | null;
            /** @description Whether a definition by the API exists and is ignored, because a file has a schedule of this name. */
            shadowed: boolean;
            /** @description Where it is defined. */
            source: components["schemas"]["BindingOrigin"];
            /** @description The definition. Its message is empty for a caller that may not read the channel. */
            spec: components["schemas"]["ScheduleSpec"];
            /** @description What it is doing. */
            status: components["schemas"]["ScheduleStatus"];
        };
        /** @description Creates or replaces a schedule. */
        ScheduleInput: {
            /** @description The definition. */
            spec: components["schemas"]["ScheduleSpec"];
        };
        /** @description What a schedule sends, where to, and when. */
        ScheduleSpec: {
            /** @description The channel. */
            channel: string;
            /** @description Five fields: minute, hour, day of the month, month and day of the week. */
            cron: string;
            /** @description `queues` (the default) or `events_store`. */
            kind?: components["schemas"]["ChannelKind"];
            /** @description The message of each tick. It must have no `id`: that is `NAME@DUE`. */
            message?: components["schemas"]["MessageInput"];
            /** @description Whether the definition itself turns the schedule off. `resume` does not override this. */
            paused?: boolean;
            /** @description The IANA time zone of `cron`, such as `Europe/Berlin`. UTC by default. */
            zone?: string | null;
        };
        /**
         * @description The state of a schedule.
         * @enum {string}
         */
        ScheduleState: "active" | "paused" | "waiting";
        /** @description What a schedule is doing. */
        ScheduleStatus: {
            /** @description Why the schedule waits. */
            error?: string | null;
            /** @description When the last tick that was sent was due, in RFC 3339. */
            lastTick?: string | null;
            /** @description When the next tick is due, in RFC 3339. In the past while a tick is overdue, and null during a pause. */
            nextTick?: string | null;
            /** @description The state. */
            state: components["schemas"]["ScheduleState"];
            /** @description Why it may not fire as expected: a step that cron cannot express, or a clock that was set far back. */
            warning?: string | null;
        };
        /** @description The result of a send. */
        SentMessage: {
            /** @description Whether nothing was stored, because the channel's `dedupBy` rule remembers a message with the same key. */
            duplicate: boolean;
            /** @description The id of the message. */
            id: string;
        };
        /** @description The caller, as the broker sees it. */
        SessionInfo: {
            /** @description Whether the caller may do everything. */
            admin: boolean;
            /** @description Whether the caller may use the API. If not, it must sign in as `login` says. */
            authenticated: boolean;
            exampleChannel?: components["schemas"]["ExampleChannel"] | null;
            /**
             * Format: int32
             * @description The port of the gRPC API. Null until the caller is authenticated.
             */
            grpcPort?: number | null;
            /** @description How to sign in. */
            login: components["schemas"]["Login"];
            /** @description The name in the caller's token or certificate. */
            name?: string | null;
            /**
             * Format: int32
             * @description The port of the REST API. Null if it is disabled, and until the caller is authenticated.
             */
            restPort?: number | null;
            /** @description The broker's version. Null until the caller is authenticated. */
            version?: string | null;
            /** @description Why the caller may only view, and which setting changes that. Null if it may also read or change messages. */
            viewOnly?: string | null;
        };
        /** @description One effective setting of the node. */
        Setting: {
            /** @description The key. */
            key: string;
            /** @description Where the value came from. */
            origin: string;
            /** @description The value. Secrets are masked. */
            value: string;
        };
        /**
         * @description How urgent a problem is.
         * @enum {string}
         */
        Severity: "error" | "warning";
        /**
         * @description What became of a message that was to be skipped.
         * @enum {string}
         */
        SkipOutcome: "skipped" | "delivered" | "canceled" | "pending";
        /** @description The first message of a skip. */
        SkippedMessage: {
            /** @description Why its last attempt failed. */
            error: string;
            /** @description The id of the message. */
            messageId: string;
            /** @description What became of it. */
            outcome?: components["schemas"]["SkipOutcome"];
            /** @description In a dry run, the first 1 KiB of its body as text, if the caller may read the binding's source. */
            preview?: string | null;
            /**
             * Format: int64
             * @description The size of its body.
             */
            size?: number;
            /** @description Names this message in a later request. */
            token?: string;
        };
        /** @description A client or consumer group with a saved offset. */
        Subscriber: {
            /**
             * Format: int64
             * @description The number of stored events that it has not received.
             */
            lag: number;
            /**
             * Format: int64
             * @description The number of its open subscriptions.
             */
            members: number;
            /** @description The client id or the name of the group. */
            name: string;
            /**
             * Format: int64
             * @description For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
             *     their sum, and `sequence` is that far behind the topic's last event.
             */
            partitions?: number | null;
            /**
             * Format: int64
             * @description The sequence of the last event that it received.
             */
            sequence: number;
            /** @description Which of the two it is. */
            type: components["schemas"]["SubscriberType"];
        };
        /**
         * @description Whose offset it is.
         * @enum {string}
         */
        SubscriberType: "client" | "group";
        /** @description An event in a live tail. */
        TailEvent: {
            /** @description The channel that it was sent to. */
            channel: string;
            /** @description The event. Its body is cut at 4 KiB. If it is not stored, `time` is when the tail received it. */
            message: components["schemas"]["Message"];
        };
        /** @description Which events a live tail shows. */
        TailRequest: {
            /**
             * @description Conditions on tags and fields.
             * @default {}
             */
            filter?: components["schemas"]["Filter"];
            /**
             * @description Text that an event must contain, as for browsing.
             * @default null
             */
            text?: string | null;
        };
        /** @description One line of a live tail. The first is empty, and so is one every five seconds while nothing arrives. */
        TailUpdate: {
            /** @description Why the tail ends with this update. */
            error?: string | null;
            /** @description The events since the previous update, the oldest first. */
            items: components["schemas"]["TailEvent"][];
            /**
             * Format: int64
             * @description How many events are left out, because they arrived faster than the tail or its client can show them.
             */
            skipped: number;
        };
        /** @description Everything that belongs to a prefix, and what its removal does. */
        Team: {
            /** @description The definitions that are deleted, and the users and groups that only lose their rights under the prefix. */
            changes: components["schemas"]["DefinitionChange"][];
            /** @description The channels, which are deleted with their messages. */
            channels: components["schemas"]["TeamChannel"][];
            /** @description One sentence for each related thing that stays. */
            kept: string[];
            /** @description One sentence for each definition that prevents the removal, because it would use a deleted channel again. */
            obstacles: string[];
            /** @description Identifies these channels and changes. New messages do not change it. */
            plan: string;
            /** @description The prefix, with its final dot. */
            prefix: string;
        };
        /** @description A channel of a team. */
        TeamChannel: {
            /**
             * Format: int64
             * @description Their size before compression.
             */
            bytes: number;
            /**
             * Format: int64
             * @description Connected consumers or subscribers.
             */
            consumers: number;
            /** @description The kind. */
            kind: components["schemas"]["ChannelKind"];
            /**
             * Format: int64
             * @description Its messages, including delayed ones and those in flight.
             */
            messages: number;
            /** @description The name. */
            name: string;
        };
        /** @description A limit that has delayed or rejected a client on one node in the last minute. */
        Throttling: {
            /** @description The client's identity, or its client id if it has none. */
            client: string;
            /** @description The setting: `maxSendRate`, `maxSendByteRate` or `maxConnections`. */
            limit: string;
            /** @description The name of the node. */
            node: string;
            /** @description The name of the quota. */
            quota: string;
            /** @description Whether a send or a connection was rejected, and not only delayed. */
            rejected: boolean;
        };
        /** @description The partitions of a channel of stored events, and its Kafka consumer groups. */
        Topic: {
            /** @description The first 100 groups that subscribe to the topic or have committed an offset in it, by name. */
            groups: components["schemas"]["KafkaGroup"][];
            /** @description The partitions, by number. */
            partitions: components["schemas"]["TopicPartition"][];
        };
        /** @description One partition of a topic. */
        TopicPartition: {
            /**
             * Format: int64
             * @description The size of its records before compression.
             */
            bytes: number;
            /**
             * Format: int64
             * @description The offset that the next record gets.
             */
            endOffset: number;
            /**
             * Format: int32
             * @description Its number, starting at 0.
             */
            partition: number;
            /**
             * Format: int64
             * @description The number of its records, without aborted ones. In a compacted topic, it may include removed ones.
             */
            records?: number;
            /**
             * Format: int64
             * @description The offset of its oldest record.
             */
            startOffset: number;
        };
        /** @description Exchanges, queues and bindings of one virtual host, under the names that AMQP clients use. */
        Topology: {
            /** @description The bindings. Their ends must exist, or be in this request. */
            bindings?: components["schemas"]["TopologyBinding"][];
            /** @description The exchanges. */
            exchanges?: components["schemas"]["TopologyExchange"][];
            /** @description The queues. */
            queues?: components["schemas"]["TopologyQueue"][];
            /** @description `/`, or one that `amqp.virtualHosts` lists. */
            virtualHost: string;
        };
        /** @description A binding to create. */
        TopologyBinding: {
            /**
             * @description The headers that a headers exchange matches.
             * @default {}
             */
            arguments?: {
                [key: string]: unknown;
            };
            /**
             * @description Where they go.
             * @default
             */
            destination?: string;
            /**
             * @description `queues` or `exchanges`.
             * @default queues
             */
            destinationKind?: components["schemas"]["ChannelKind"];
            /**
             * @description The routing key or the pattern.
             * @default
             */
            routingKey?: string;
            /**
             * @description The exchange that messages come from.
             * @default
             */
            source?: string;
        };
        /** @description An exchange to declare. */
        TopologyExchange: {
            /**
             * @description The arguments that clients declare.
             * @default {}
             */
            arguments?: {
                [key: string]: unknown;
            };
            /**
             * @description Whether it is deleted with its last binding.
             * @default false
             */
            autoDelete?: boolean;
            /**
             * @description More arguments, which clients need not repeat.
             * @default {}
             */
            defaults?: {
                [key: string]: unknown;
            };
            /**
             * @description What clients declare as `durable`.
             * @default false
             */
            durable?: boolean;
            /**
             * @description Whether only other exchanges may send to it.
             * @default false
             */
            internal?: boolean;
            /**
             * @description Its name.
             * @default
             */
            name?: string;
            /**
             * @description `direct`, `fanout`, `topic`, `headers` or `x-delayed-message`.
             * @default
             */
            type?: string;
        };
        /** @description A queue to declare. */
        TopologyQueue: {
            /**
             * @description The arguments that clients declare.
             * @default {}
             */
            arguments?: {
                [key: string]: unknown;
            };
            /**
             * @description Whether it is deleted with its last consumer.
             * @default false
             */
            autoDelete?: boolean;
            /**
             * @description More arguments, which clients need not repeat. Of two numbers, the lower one applies.
             * @default {}
             */
            defaults?: {
                [key: string]: unknown;
            };
            /**
             * @description What clients declare as `durable`.
             * @default false
             */
            durable?: boolean;
            /**
             * @description Its name.
             * @default
             */
            name?: string;
        };
        /** @description What became of an exchange, a queue or a binding. With neither field set, it existed already. */
        TopologyResult: {
            /** @description Whether it was created, or in a dry run would be. */
            created: boolean;
            /** @description Why it was rejected. */
            error?: string | null;
        };
        /** @description The result of each item of a topology, in the order of the request. */
        TopologyResults: {
            /** @description Those of the bindings. */
            bindings: components["schemas"]["TopologyResult"][];
            /** @description Those of the exchanges. */
            exchanges: components["schemas"]["TopologyResult"][];
            /** @description Those of the queues. */
            queues: components["schemas"]["TopologyResult"][];
        };
        /** @description An open transaction. Topics that the caller may not see are left out, with their records and groups. */
        Transaction: {
            /**
             * Format: int64
             * @description How long it has been open, in milliseconds.
             */
            ageMs: number;
            /** @description When it began, in RFC 3339. */
            beganAt: string;
            /** @description Whether the caller may abort it. */
            canAbort: boolean;
            /**
             * Format: int64
             * @description The log entry at which it began. It tells this transaction from the others of the same id.
             */
            firstEntry: number;
            /** @description Up to 100 groups whose offsets it would commit, by name. */
            groups: string[];
            /**
             * Format: int64
             * @description The number of records that it has written.
             */
            records: number;
            /**
             * Format: int32
             * @description The age at which the broker aborts it, in milliseconds.
             */
            timeoutMs: number;
            /** @description The topics to which it has written, by name. */
            topics: components["schemas"]["TransactionTopic"][];
            /** @description The `transactional.id` of its producer. */
            transactionalId: string;
        };
        /** @description Names the transaction to abort. */
        TransactionAbort: {
            /**
             * Format: int64
             * @description The `firstEntry` that the transaction must have. With it, a later transaction of the same id is not aborted: 409.
             */
            firstEntry?: number | null;
            /** @description The `transactional.id` of its producer. */
            transactionalId: string;
        };
        /** @description What a transaction has written to one topic. */
        TransactionTopic: {
            /** @description The name of the topic. */
            name: string;
            /** @description The partitions, in ascending order. */
            partitions: number[];
            /**
             * Format: int64
             * @description The number of records.
             */
            records: number;
        };
        /** @description A message before or after a transform. */
        TransformMessage: {
            /**
             * @description The body as text.
             * @default null
             */
            body?: string | null;
            /**
             * @description The body in Base64, instead of `body`. An output has it if its body is not UTF-8.
             * @default null
             */
            bodyBase64?: string | null;
            /**
             * @description The channel. That of a sample is by default the channel of the binding's source.
             * @default null
             */
            channel?: string | null;
            /**
             * @description The id. That of a sample is `sample` by default.
             * @default null
             */
            id?: string | null;
            /**
             * @description Free text that accompanies the body.
             * @default
             */
            metadata?: string;
            /**
             * @description Headers.
             * @default {}
             */
            tags?: {
                [key: string]: string;
            };
        };
        /** @description What a transform makes of a message. */
        TransformResult: {
            /**
             * Format: int64
             * @description The number of all outputs. If it is 0 and there is no error, the message is dropped.
             */
            count: number;
            /** @description Why the program failed on this message. */
            error?: string | null;
            /** @description The first outputs: at most 100, and at most 4 MiB. */
            outputs: components["schemas"]["TransformMessage"][];
        };
        /** @description A sample message to transform. Nothing is sent. */
        TransformTest: {
            /** @description The sample. */
            message: components["schemas"]["TransformMessage"];
            /** @description A jq program to run instead of the binding's own. */
            transform?: string | null;
        };
        /** @description An operation that the broker needs of its bucket, and whether it works. */
        TriedOperation: {
            /** @description What happened and what to do, if it failed. */
            failure?: string | null;
            /** @description `write`, `list`, `read`, `read missing`, `replace`, `large upload` or `delete`. */
            name: string;
            /** @description Whether a retention policy forbids it for a while. The broker works with such a bucket. */
            retained: boolean;
        };
        /** @description A stored user. The user `admin` of the configuration is not one. */
        User: {
            /** @description Whether its previous password is still valid too. */
            hasPreviousPassword?: boolean;
            /** @description Its name. */
            name: string;
            /** @description Whether it has no password yet, and so cannot log in. Only a definitions file creates such a user. */
            needsPassword?: boolean;
            /** @description When its password was set, in RFC 3339. */
            passwordChangedAt: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null in the dry run of a new user.
             */
            revision?: number | null;
            /** @description Its groups and grants. */
            spec: components["schemas"]["UserSpec"];
            /** @description What follows from the configuration of the node that responds. */
            status: components["schemas"]["UserStatus"];
        };
        /** @description Rights on all channels of one kind whose names match a pattern. */
        UserGrant: {
            /** @description The kind of the channels. Kafka topics are `events_store`. */
            kind: components["schemas"]["ChannelKind"];
            /** @description A channel's name, in which `*` stands for one segment and a final `>` for all remaining ones. */
            pattern: string;
            /** @description At least one of `read`, `send` and `write`. `write` includes `send`. */
            rights: string[];
        };
        /** @description The grants of a group. Its members are the users that list it. */
        UserGroup: {
            /** @description Its name. */
            name: string;
            /**
             * Format: int64
             * @description The value for `If-Match`. Null in the dry run of a new group.
             */
            revision?: number | null;
            /** @description Its grants. */
            spec: components["schemas"]["UserGroupSpec"];
        };
        /** @description Sets the grants of a group. */
        UserGroupInput: {
            /** @description Replaces all its grants. */
            spec: components["schemas"]["UserGroupSpec"];
        };
        /** @description What the members of a group may do. */
        UserGroupSpec: {
            /** @description Their rights, in addition to their own. */
            grants?: components["schemas"]["UserGrant"][];
        };
        /** @description Creates or replaces a user. */
        UserInput: {
            /** @description Whether the password that a new one replaces stays valid until it is retired. By default it ends at once. */
            keepPrevious?: boolean;
            /** @description 12 to 256 printable ASCII characters without spaces. A new user needs one; an existing one keeps its own by default. */
            password?: string | null;
            /** @description Replaces all its groups and grants. */
            spec: components["schemas"]["UserSpec"];
        };
        /** @description What a user may do. */
        UserSpec: {
            /** @description Its rights, in addition to those of its groups and those that the policy gives it. */
            grants?: components["schemas"]["UserGrant"][];
            /** @description Its groups, for their grants, the policy, quotas and `api.admins`. */
            groups?: string[];
        };
        /** @description What a node's configuration says about a user. */
        UserStatus: {
            /** @description Whether `api.admins` lists it, by name or by group. */
            admin: boolean;
            /** @description Whether it can log in, which needs `authentication.users`. */
            enabled: boolean;
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
    list_audit_records: {
        parameters: {
            query?: {
                /** @description Only records whose actor, action, target or details contain this text. */
                search?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_AuditRecord"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    save_backup: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The backup. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/octet-stream": unknown;
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_backups: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupList"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_backups: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "ids": [
                 *         "00000042-1f0c9a7e"
                 *       ]
                 *     }
                 */
                "application/json": components["schemas"]["BackupDeletion"];
            };
        };
        responses: {
            /** @description The decision is stored. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupDeletion"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    request_backup: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request is stored. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupRequest"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_backup_request: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The number of the request. */
                number: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupRequest"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_binding_rows: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BindingRows"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_bindings: {
        parameters: {
            query?: {
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_binding: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision, if it has one. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_binding: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the binding must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the binding must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "spec": {
                 *         "source": {
                 *           "kind": "http",
                 *           "properties": {
                 *             "methods": "post",
                 *             "path": "/orders"
                 *           }
                 *         },
                 *         "target": {
                 *           "kind": "kubemq.queue",
                 *           "properties": {
                 *             "channel": "orders"
                 *           }
                 *         }
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["BindingInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_binding: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the binding must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The binding as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_binding_channels: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The channels that the caller may see. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BindingChannels"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    pause_binding: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    resume_binding: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Binding"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    skip_binding_message: {
        parameters: {
            query?: {
                /**
                 * @description The max number of messages; 1 by default. A message is skipped only if it has failed, and the rest of the count
                 *     is discarded once the target accepts one.
                 */
                count?: number;
                /** @description The `token` of a dry run. If that message no longer blocks the binding, nothing is skipped. */
                token?: string;
                /** @description Returns the message, but does not skip it. */
                dryRun?: boolean;
            };
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SkippedMessage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    transform_sample: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "message": {
                 *         "body": "{\"total\": 120}"
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["TransformTest"];
            };
        };
        responses: {
            /** @description The outputs, or the error on this message. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TransformResult"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    try_binding: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the binding, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "payload": {
                 *         "metadata": {
                 *           "key": "a",
                 *           "method": "get"
                 *         }
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["BindingTest"];
            };
        };
        responses: {
            /** @description The target's result: `metadata`, `data`, `is_error` and `error`. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": Record<string, never>;
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_bucket: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BucketStatus"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    adopt_bucket: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BucketStatus"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    check_bucket: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /** @example {} */
                "application/json": components["schemas"]["BucketCheckRequest"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BucketCheck"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_channels: {
        parameters: {
            query?: {
                /** @description Only channels of this kind. */
                kind?: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description Only channels whose name contains this text, ignoring case. */
                search?: string;
                /** @description Only queues that hold dead letters. */
                deadLetters?: boolean;
                /** @description The order of the list. */
                sort?: "name" | "oldest" | "messages" | "bytes";
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Channel"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_channel: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ChannelDetails"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    create_channel: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The channel exists. */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_channel: {
        parameters: {
            query?: {
                /**
                 * @description The `asOf` of the channel or of a search. The request fails with 409 if the channel was deleted or created again
                 *     since. A purge leaves the messages that arrived later.
                 */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Count"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_backlog: {
        parameters: {
            query?: {
                /** @description The consumer group of stored events whose lag is wanted. */
                group?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Backlog"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    browse_messages: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "filter": {
                 *         "tags.region": [
                 *           "de",
                 *           "fr"
                 *         ]
                 *       },
                 *       "text": "timeout"
                 *     }
                 */
                "application/json": components["schemas"]["Browse"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BrowsePage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    count_causes: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "filter": {
                 *         "tags.region": "de"
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["Browse"];
            };
        };
        responses: {
            /** @description The most common causes. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CausePage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    cancel_delayed: {
        parameters: {
            query: {
                /** @description The value of the tag that the queue's `delayKey` rule names. */
                key: string;
                /** @description The `asOf` of the queue. The request fails with 409 if the queue was deleted or created again since. */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel, which must be `queues`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the queue, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Cancellation"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_delayed: {
        parameters: {
            query?: {
                /**
                 * @description The `asOf` of the channel or of a search. The request fails with 409 if the channel was deleted or created again
                 *     since. A purge leaves the messages that arrived later.
                 */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel, which must be `queues`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the queue, percent-encoded. */
                name: string;
                /** @description The message's `delayedId`. */
                delayedId: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Message"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    correct_delayed: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel, which must be `queues`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the queue, percent-encoded. */
                name: string;
                /** @description The message's `delayedId`. */
                delayedId: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "body": "see you at ten"
                 *     }
                 */
                "application/json": components["schemas"]["Correction"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CorrectedMessage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    export_messages: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "text": "timeout"
                 *     }
                 */
                "application/json": components["schemas"]["Browse"];
            };
        };
        responses: {
            /** @description The next matches. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ExportPage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    import_messages: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "messages": [
                 *         {
                 *           "body": "hello",
                 *           "id": "order-17"
                 *         }
                 *       ]
                 *     }
                 */
                "application/json": components["schemas"]["MessageImport"];
            };
        };
        responses: {
            /** @description What became of the messages. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImportResult"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    import_file_part: {
        parameters: {
            query?: {
                /** @description Whether the file ends with this part. */
                isLast?: boolean;
                /** @description The `cursor` of the previous response's `next`. */
                cursor?: string;
                /** @description The lines before this one are skipped. */
                fromLine?: number;
                /** @description Checks the messages, but stores none. */
                dryRun?: boolean;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/octet-stream": string;
            };
        };
        responses: {
            /** @description What became of the messages. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["FilePartResult"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_keys: {
        parameters: {
            query?: {
                /** @description Only this key. */
                key?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_QueueKey"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    send_message: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "body": "hello",
                 *       "tags": {
                 *         "region": "eu"
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["MessageInput"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SentMessage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_message: {
        parameters: {
            query?: {
                /**
                 * @description The `asOf` of the channel or of a search. The request fails with 409 if the channel was deleted or created again
                 *     since. A purge leaves the messages that arrived later.
                 */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
                /** @description The position of the message in the channel. */
                sequence: number;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Message"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    correct_dead_letter: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
                /** @description The position of the message in the channel. */
                sequence: number;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "body": "{\"amount\": \"5.00\"}"
                 *     }
                 */
                "application/json": components["schemas"]["Correction"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CorrectedMessage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_partitions: {
        parameters: {
            query?: {
                /** @description A group to return even if it is not among the first 100. */
                group?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Topic"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    pause_queue: {
        parameters: {
            query?: {
                /** @description Only this key instead of the whole queue. The empty key stands for the messages without one. */
                key?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Channel"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    purge_queue: {
        parameters: {
            query?: {
                /**
                 * @description The `asOf` of the channel or of a search. The request fails with 409 if the channel was deleted or created again
                 *     since. A purge leaves the messages that arrived later.
                 */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Count"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    resume_queue: {
        parameters: {
            query?: {
                /** @description Only this key instead of the whole queue. The empty key stands for the messages without one. */
                key?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Channel"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_settings: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ChannelSettings"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_subscribers: {
        parameters: {
            query?: {
                /** @description Text that the name must contain, in any case. */
                search?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Subscriber"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    reset_subscriber: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
                /** @description The `asOf` of the channel. The request fails with 409 if the channel was deleted or created again since. */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel, which must be `events_store`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
                /** @description Whether the subscriber is a client or a consumer group. */
                type: "client" | "group";
                /** @description The client id or the name of the group, percent-encoded. */
                subscriber: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "dryRun": true,
                 *       "to": "first"
                 *     }
                 */
                "application/json": components["schemas"]["Reset"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ResetResult"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_subscriber: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
                /** @description The `asOf` of the channel. The request fails with 409 if the channel was deleted or created again since. */
                asOf?: string;
            };
            header?: never;
            path: {
                /** @description The kind of the channel, which must be `events_store`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
                /** @description Whether the subscriber is a client or a consumer group. */
                type: "client" | "group";
                /** @description The client id or the name of the group, percent-encoded. */
                subscriber: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Offset"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    tail_events: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the channel. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The name of the channel, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "text": "timeout"
                 *     }
                 */
                "application/json": components["schemas"]["TailRequest"];
            };
        };
        responses: {
            /** @description The updates. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/x-ndjson": components["schemas"]["TailUpdate"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_clients: {
        parameters: {
            query?: {
                /** @description Only clients whose id, address or channels contain this text, ignoring case. */
                search?: string;
                /** @description Only clients that use the previous password of this user. */
                previousPasswordOf?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Client"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    disconnect_client: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "clientId": "reader"
                 *     }
                 */
                "application/json": components["schemas"]["ClientDisconnect"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ClientDisconnected"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_cluster: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Cluster"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    change_cluster: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description What to do. */
                change: "snapshot" | "transfer" | "add" | "remove" | "resume";
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /** @example {} */
                "application/json": components["schemas"]["ClusterChange"];
            };
        };
        responses: {
            /** @description The change is done. */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_config: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Setting"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    export_definitions: {
        parameters: {
            query?: {
                /** @description Only what belongs to this prefix, such as `shop.`. */
                prefix?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DefinitionExport"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    apply_definitions: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "items": [
                 *         {
                 *           "name": "queues/shop.>",
                 *           "spec": {
                 *             "maxReceiveCount": 5
                 *           },
                 *           "type": "rule"
                 *         }
                 *       ],
                 *       "prefix": "shop."
                 *     }
                 */
                "application/json": components["schemas"]["DefinitionSet"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DefinitionChanges"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_exchanges: {
        parameters: {
            query?: {
                /** @description Only exchanges whose name contains this text, in any case. */
                search?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Exchange"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_exchange: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the exchange after the prefix of its virtual host, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ExchangeDetails"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_exchange: {
        parameters: {
            query?: {
                /** @description Fails with 409 if the exchange has bindings. */
                ifUnused?: boolean;
            };
            header?: never;
            path: {
                /** @description The name of the exchange after the prefix of its virtual host, percent-encoded. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The exchange is deleted. */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_groups: {
        parameters: {
            query?: {
                /** @description Text that the name of the group or of its channel must contain, in any case. */
                search?: string;
                /** @description The order. */
                sort?: "name" | "lag";
                /** @description The max number of items: 100 by default, and at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Group"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_jobs: {
        parameters: {
            query?: {
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Job"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    start_job: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "action": "redrive",
                 *       "channel": "orders.dead"
                 *     }
                 */
                "application/json": components["schemas"]["JobInput"];
            };
        };
        responses: {
            /** @description The result of a dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["JobPreview"];
                };
            };
            /** @description The job has started. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_job: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The id of the job. */
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    cancel_job: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The id of the job. */
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_mirrors: {
        parameters: {
            query?: {
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Mirror"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_mirror: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path: {
                /** @description The name of the topic. */
                topic: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "config": {
                 *         "cleanup.policy": "compact"
                 *       },
                 *       "partitions": 3
                 *     }
                 */
                "application/json": components["schemas"]["MirrorInput"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MirrorChange"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    end_mirror: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the topic. */
                topic: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The mirror just before it ended. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Mirror"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    fail_over_mirror: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the topic. */
                topic: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The mirror just before its gap. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Mirror"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    copy_mirror_offsets: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the topic. */
                topic: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "group": "billing",
                 *       "offsets": [
                 *         {
                 *           "offset": 42,
                 *           "partition": 0
                 *         }
                 *       ]
                 *     }
                 */
                "application/json": components["schemas"]["MirrorOffsets"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CopiedOffsets"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_overview: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Overview"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_quotas: {
        parameters: {
            query?: {
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Quota"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_quota: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The quota's name. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Quota"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_quota: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the quota must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the quota must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The quota's name. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "spec": {
                 *         "channels": [
                 *           "shop.>"
                 *         ],
                 *         "maxBytes": "4MiB"
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["QuotaInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Quota"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Quota"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_quota: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the quota must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The quota's name. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The quota as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Quota"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_rules: {
        parameters: {
            query?: {
                /** @description Only rules for channels of this kind. */
                kind?: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Rule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_rule: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The kind of the rule's channels: `queues`, `events_store` or `events`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The rule's pattern, percent-encoded. */
                pattern: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision, if it has one. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Rule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_rule: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the rule must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the rule must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The kind of the rule's channels: `queues`, `events_store` or `events`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The rule's pattern, percent-encoded. */
                pattern: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "spec": {
                 *         "backoff": {
                 *           "first": "1s"
                 *         },
                 *         "maxReceiveCount": 5
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["RuleInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Rule"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Rule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_rule: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the rule must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The kind of the rule's channels: `queues`, `events_store` or `events`. */
                kind: "queues" | "events_store" | "events" | "commands" | "queries" | "exchanges";
                /** @description The rule's pattern, percent-encoded. */
                pattern: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The rule as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Rule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_schedules: {
        parameters: {
            query?: {
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_schedule: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision, if it has one. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_schedule: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the schedule must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the schedule must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "spec": {
                 *         "channel": "reports",
                 *         "cron": "30 2 * * *",
                 *         "message": {
                 *           "body": "nightly"
                 *         },
                 *         "zone": "Europe/Berlin"
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["ScheduleInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_schedule: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the schedule must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The schedule as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    fire_schedule: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SentMessage"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    pause_schedule: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    resume_schedule: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The name of the schedule. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Schedule"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_session: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SessionInfo"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_team: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The first segments of the names of the team's channels, such as `shop.`. */
                prefix: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Team"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    remove_team: {
        parameters: {
            query: {
                /** @description The `plan` of the team, as it was shown. */
                plan: string;
            };
            header?: never;
            path: {
                /** @description The first segments of the names of the team's channels, such as `shop.`. */
                prefix: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The team as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Team"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    declare_topology: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "bindings": [
                 *         {
                 *           "destination": "billing",
                 *           "routingKey": "order.*",
                 *           "source": "events"
                 *         }
                 *       ],
                 *       "exchanges": [
                 *         {
                 *           "durable": true,
                 *           "name": "events",
                 *           "type": "topic"
                 *         }
                 *       ],
                 *       "queues": [
                 *         {
                 *           "durable": true,
                 *           "name": "billing"
                 *         }
                 *       ],
                 *       "virtualHost": "/"
                 *     }
                 */
                "application/json": components["schemas"]["Topology"];
            };
        };
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TopologyResults"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_transactions: {
        parameters: {
            query?: {
                /** @description Only transactions that have records or offsets in this topic. */
                topic?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_Transaction"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    abort_transaction: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "transactionalId": "billing-1"
                 *     }
                 */
                "application/json": components["schemas"]["TransactionAbort"];
            };
        };
        responses: {
            /** @description The transaction as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Transaction"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_unreadable_document: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The subject of an `unreadable_document` problem. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description It was deleted. */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_user_groups: {
        parameters: {
            query?: {
                /** @description Only those whose name, groups or patterns contain this text, ignoring case. */
                search?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_UserGroup"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_user_group: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The group's name, as its users list it. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserGroup"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_user_group: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the group must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the group must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The group's name, as its users list it. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "spec": {
                 *         "grants": [
                 *           {
                 *             "kind": "queues",
                 *             "pattern": "shop.>",
                 *             "rights": [
                 *               "read",
                 *               "send"
                 *             ]
                 *           }
                 *         ]
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["UserGroupInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserGroup"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserGroup"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_user_group: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the group must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The group's name, as its users list it. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The group as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserGroup"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    list_users: {
        parameters: {
            query?: {
                /** @description Only those whose name, groups or patterns contain this text, ignoring case. */
                search?: string;
                /** @description The max number of items: 100 by default, at most 1000. */
                limit?: number;
                /** @description The `next` of the previous page. */
                cursor?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Page_User"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    get_user: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                /** @description The user's name: ASCII letters, digits and `-_.@`, starting with a letter or digit. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    /** @description The revision. */
                    ETag?: string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["User"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    put_user: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the user must have, or `*` for any. */
                "If-Match"?: string | null;
                /** @description `*` if the user must not exist yet. */
                "If-None-Match"?: string | null;
            };
            path: {
                /** @description The user's name: ASCII letters, digits and `-_.@`, starting with a letter or digit. */
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                /**
                 * @example {
                 *       "password": "optional-on-update",
                 *       "spec": {
                 *         "grants": [
                 *           {
                 *             "kind": "queues",
                 *             "pattern": "shop.>",
                 *             "rights": [
                 *               "read",
                 *               "send"
                 *             ]
                 *           }
                 *         ],
                 *         "groups": [
                 *           "shop"
                 *         ]
                 *       }
                 *     }
                 */
                "application/json": components["schemas"]["UserInput"];
            };
        };
        responses: {
            /** @description It was replaced, was unchanged, or passed the dry run. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["User"];
                };
            };
            /** @description It was created. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["User"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    delete_user: {
        parameters: {
            query?: {
                /** @description Checks the request and reports its result, but changes nothing. */
                dryRun?: boolean;
            };
            header?: {
                /** @description The revision that the user must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The user's name: ASCII letters, digits and `-_.@`, starting with a letter or digit. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The user as it was. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["User"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    retire_previous_password: {
        parameters: {
            query?: never;
            header?: {
                /** @description The revision that the user must have. */
                "If-Match"?: string | null;
            };
            path: {
                /** @description The user's name: ASCII letters, digits and `-_.@`, starting with a letter or digit. */
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The request succeeded. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["User"];
                };
            };
            /** @description The request failed. */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
}
