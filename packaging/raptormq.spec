# Packages an existing binary. Use it through build-rpm.sh.
%global debug_package %{nil}
%global _build_id_links none
%global __os_install_post %{nil}

Name: raptormq
Version: %{raptormq_version}
Release: %{revision}
Summary: RocketMQ, rebuilt in Rust: one binary for every role
License: Apache-2.0
Requires: systemd, gawk
Requires(post,preun,postun): systemd
Requires(post): /usr/sbin/useradd

%description
Name server, controller, broker, proxy, web console and mqadmin for the clients
and stores of Apache RocketMQ.

%install
'%{checkout}/packaging/install-files.sh' '%{binary}' '%{buildroot}'
# rpm expects relative links, Debian absolute ones.
ln -sfn ../../../etc/raptormq '%{buildroot}/usr/lib/raptormq/conf'

%post -f %{checkout}/packaging/scripts/postinst

%preun -f %{checkout}/packaging/scripts/prerm

%postun -f %{checkout}/packaging/scripts/postrm

%files
/usr/bin/raptormq
/usr/lib/raptormq
/usr/lib/systemd/system/raptormq-*
/usr/lib/sysusers.d/raptormq.conf
/usr/lib/tmpfiles.d/raptormq.conf
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/*/_mqadmin
/usr/share/man/man1/mqadmin.1.gz
/usr/share/raptormq
/usr/share/doc/raptormq
%license /usr/share/licenses/raptormq
%dir %verify(not mode group) /etc/raptormq
%config(noreplace) %verify(not mode group) /etc/raptormq/*
